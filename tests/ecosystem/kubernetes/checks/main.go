// Command checks runs kube-apiserver on a store with etcd's API, and checks what Kubernetes needs from that store.
//
//	checks STORE KUBE-APISERVER DIRECTORY
//
// With two more arguments it measures the store beside etcd instead:
//
//	checks STORE KUBE-APISERVER DIRECTORY ETCD CHART.svg
//
// All data and logs go to the directory. run.sh removes it, and ends processes that are left over if this program fails.
package main

import (
	"fmt"
	"os"
	"sync"
	"sync/atomic"
	"time"
)

// failure is what a failed check panics with. So a check reads as a list of steps.
type failure string

func fail(format string, values ...any) {
	panic(failure(fmt.Sprintf(format, values...)))
}

// catch returns the failure of a function, or "".
func catch(run func()) (reason failure) {
	defer func() {
		if caught := recover(); caught != nil {
			var known bool
			if reason, known = caught.(failure); !known {
				panic(caught)
			}
		}
	}()
	run()
	return ""
}

// eventually waits until a condition holds.
func eventually(what string, bound time.Duration, holds func() bool) {
	for end := time.Now().Add(bound); !holds(); time.Sleep(20 * time.Millisecond) {
		if time.Now().After(end) {
			fail("%s: not so after %s", what, bound)
		}
	}
}

var failed atomic.Bool

// check runs one check, prints its line, and returns whether it passed.
func check(scope, name string, run func()) bool {
	begin := time.Now()
	reason := catch(run)
	result := "ok"
	if reason != "" {
		result, reason = "FAILED", "\n       "+reason
		failed.Store(true)
	}
	fmt.Printf("%-6s %5.1f s  %s: %s%s\n", result, time.Since(begin).Seconds(), scope, name, reason)
	return reason == ""
}

// checkAll runs all checks of a suite at once, because some of them wait for many seconds.
func checkAll(scope string, on *suite) {
	if !check(scope, "the API server is ready, and defines a custom resource", on.prepare) {
		return
	}
	var running sync.WaitGroup
	for _, each := range on.checks() {
		running.Go(func() { check(scope, each.name, each.run) })
	}
	running.Wait()
}

func oneMember(binaries [2]string, dir string) {
	const scope = "one member"
	var on *cluster
	if !check(scope, "the store and the API server start", func() { on = startCluster(binaries, dir, 1, forChecks) }) {
		return
	}
	defer on.stop()
	checkAll(scope, &suite{on, "all"})
	check(scope, "writes and a watch go on when the member is killed and starts again", func() {
		(&suite{on, "restart"}).writesGoOn(func() {
			on.members[0].kill()
			on.members[0].start()
		})
	})
}

func threeMembers(binaries [2]string, dir string) {
	const scope = "three members"
	var on *cluster
	if !check(scope, "the store and the API server start", func() { on = startCluster(binaries, dir, 3, forChecks) }) {
		return
	}
	defer on.stop()
	checkAll(scope, &suite{on, "all"})
	var killed *member
	check(scope, "writes and a watch go on when the leader is killed", func() {
		(&suite{on, "kill"}).writesGoOn(func() {
			killed = on.leader()
			killed.kill()
		})
	})
	if killed == nil {
		return
	}
	checkAll("two members of three", &suite{on, "two"})
	check(scope, "the killed member catches up, and then replaces the next leader that is killed", func() {
		(&suite{on, "return"}).writesGoOn(func() {
			target := on.leader().metric("etcd_debugging_mvcc_current_revision")
			killed.start()
			eventually("the member is at revision "+fmt.Sprint(target), startBound, func() bool {
				return killed.healthy() && killed.metric("etcd_debugging_mvcc_current_revision") >= target
			})
			on.leader().kill()
		})
	})
	check(scope, "writes and a watch go on when all members are killed, and two start one after the other", func() {
		(&suite{on, "outage"}).writesGoOn(func() {
			running := on.running()
			for _, member := range running {
				member.kill()
			}
			for _, member := range running {
				member.start()
				// So the API server reaches the first member before there is a quorum.
				time.Sleep(3 * time.Second)
			}
		})
	})
}

func main() {
	if len(os.Args) != 4 && len(os.Args) != 6 {
		fmt.Fprintln(os.Stderr, "usage: checks STORE KUBE-APISERVER DIRECTORY [ETCD CHART.svg]; run.sh does this")
		os.Exit(64)
	}
	binaries, dir := [2]string{os.Args[1], os.Args[2]}, os.Args[3]
	if len(os.Args) == 6 {
		if reason := catch(func() { measure([2]string{binaries[0], os.Args[4]}, binaries[1], dir, os.Args[5]) }); reason != "" {
			fmt.Fprintln(os.Stderr, "FAILED", reason)
			os.Exit(1)
		}
		return
	}
	oneMember(binaries, dir+"/one")
	threeMembers(binaries, dir+"/three")
	if failed.Load() {
		os.Exit(1)
	}
}

package main

import (
	"encoding/json"
	"fmt"
	"net/http"
	"sync"
	"sync/atomic"
	"time"
)

// The load of a cluster with 2,000 nodes. The intervals of nodes are the kubelet's defaults.
const (
	nodes          = 2_000
	leaseInterval  = 10 * time.Second
	statusInterval = 5 * time.Minute
	// There are always so many pods. Each new one replaces the oldest.
	pods          = 2_000
	podsPerSecond = 2
	namespaces    = 10
	listInterval  = time.Second
)

// load plays the kubelets, the scheduler and the users of one cluster. Its calls begin on time, also if earlier ones are still under way.
type load struct {
	api *client
	// The resource version of each node's lease.
	leases [nodes]string
	// How many of each were begun.
	renewals, reports, replacements, lists atomic.Int64

	lock sync.Mutex
	// Of each write since the cluster was populated.
	latencies []time.Duration
	failure   failure
}

// write makes a call that changes something. Its body is formatted as by fmt.Sprintf.
func (l *load) write(want int, method, path, body string, values ...any) object {
	content := json.RawMessage(fmt.Sprintf(body, values...))
	begin := time.Now()
	answer := l.api.expect(want, method, path, content)
	took := time.Since(begin)
	l.lock.Lock()
	defer l.lock.Unlock()
	l.latencies = append(l.latencies, took)
	return answer
}

// try keeps the first failure, because a panic would end the program from another goroutine.
func (l *load) try(run func()) {
	reason := catch(run)
	l.lock.Lock()
	defer l.lock.Unlock()
	if l.failure == "" {
		l.failure = reason
	}
}

func (l *load) mustNotHaveFailed() {
	if l.failure != "" {
		panic(l.failure)
	}
}

// populate creates the nodes and the first pods.
func (l *load) populate() {
	for i := range int64(namespaces) {
		l.write(http.StatusCreated, "POST", "/api/v1/namespaces", named, namespaceName(i))
		l.write(http.StatusCreated, "POST", namespacePath(i)+"/serviceaccounts", named, "default")
	}
	l.sideBySide(nodes, func(i int64) {
		l.write(http.StatusCreated, "POST", "/api/v1/nodes", nodeObject, nodeName(i), nodeImages)
		l.leases[i] = l.write(http.StatusCreated, "POST", leasesPath, leaseObject, nodeName(i), "", now()).Metadata.ResourceVersion
	})
	l.sideBySide(pods, l.createPod)
	l.latencies = nil
}

func (l *load) sideBySide(count int64, run func(int64)) {
	const workers = 16
	var running sync.WaitGroup
	for first := range int64(workers) {
		running.Go(func() {
			l.try(func() {
				for i := first; i < count; i += workers {
					run(i)
				}
			})
		})
	}
	running.Wait()
	l.mustNotHaveFailed()
}

// turn runs the load for as long as all nodes take to renew their leases once.
func (l *load) turn() {
	var running sync.WaitGroup
	begin := time.Now()
	every := func(interval time.Duration, count *atomic.Int64, run func(int64)) {
		running.Go(func() {
			for at := time.Duration(0); at < leaseInterval; at += interval {
				time.Sleep(time.Until(begin.Add(at)))
				number := count.Add(1) - 1
				running.Go(func() { l.try(func() { run(number) }) })
			}
		})
	}
	every(leaseInterval/nodes, &l.renewals, l.renewLease)
	every(statusInterval/nodes, &l.reports, l.reportStatus)
	every(time.Second/podsPerSecond, &l.replacements, l.replacePod)
	every(listInterval, &l.lists, l.list)
	running.Wait()
	l.mustNotHaveFailed()
}

func (l *load) renewLease(number int64) {
	name := nodeName(number)
	version := &l.leases[number%nodes]
	*version = l.write(http.StatusOK, "PUT", leasesPath+"/"+name, leaseObject, name, *version, now()).Metadata.ResourceVersion
}

func (l *load) reportStatus(number int64) {
	l.write(http.StatusOK, "PATCH", "/api/v1/nodes/"+nodeName(number)+"/status", nodeStatus, now())
}

func (l *load) createPod(number int64) {
	l.write(http.StatusCreated, "POST", namespacePath(number)+"/pods", podObject, podName(number))
}

// replacePod takes a new pod through its start, and deletes the oldest.
func (l *load) replacePod(oldest int64) {
	number := oldest + pods
	name := podName(number)
	namespace := namespacePath(number)
	l.createPod(number)
	l.write(http.StatusCreated, "POST", namespace+"/pods/"+name+"/binding", bindingObject, name, nodeName(number))
	for _, phase := range []string{"Pending", "Running"} {
		l.write(http.StatusOK, "PATCH", namespace+"/pods/"+name+"/status", podStatus, phase, now())
		l.write(http.StatusCreated, "POST", namespace+"/events", eventObject, name, namespaceName(number), phase)
	}
	l.write(http.StatusOK, "DELETE", namespacePath(oldest)+"/pods/"+podName(oldest), `{"gracePeriodSeconds": %d}`, 0)
}

// list reads as kubectl does. Pods come from the API server's cache once the store has confirmed that it is current. Events come from the
// store.
func (l *load) list(number int64) {
	for _, path := range []string{"/pods?limit=20", "/events?limit=50"} {
		l.api.expect(http.StatusOK, "GET", namespacePath(number)+path, nil)
	}
}

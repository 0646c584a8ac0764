package main

import (
	"fmt"
	"math"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"
)

const (
	// Turns of each store. Short turns let a change in the machine's speed hit both alike.
	turns = 12
	// By default the API server compacts every five minutes, which a run would not see. With this interval, every other compaction
	// falls into a store's own turn.
	measuredCompactionInterval = 5 * leaseInterval
	// Of /proc/PID/stat.
	tick = 10 * time.Millisecond
)

// figures are those of one store.
type figures struct {
	// Of all members together.
	cores, megabytes float64
	// Of the API server's calls to the store, in milliseconds.
	storeMean, storeP99 float64
	// Of the writes to the API server, in milliseconds.
	apiP99 float64
	// What the whole machine used during the store's turns. Near all of its cores, calls wait for one, and not for the store.
	machineCores float64
	writes       int
}

// competitor is a store with an API server and a load of its own.
type competitor struct {
	*cluster
	load load
	// The API server's calls to the store before the first turn.
	requests histogram
	// The CPU time of the members and of the whole machine, during this store's turns.
	cpu, machine time.Duration
	// The most that the members had after a turn.
	kilobytes float64
}

// measure gives two stores the same load in turns. It prints a table, and writes a chart.
func measure(stores [2]string, apiserver, dir, chart string) {
	// In production the API server has its own machine. Here it shares the stores' cores, so it collects less garbage and queues no requests.
	environment := []string{"GOGC=800"}
	flags := []string{"--enable-priority-and-fairness=false", "--etcd-compaction-interval=" + measuredCompactionInterval.String()}
	var both [2]*competitor
	for i, store := range stores {
		fmt.Fprintf(os.Stderr, "%s: creating %d nodes and %d pods\n", names[i], nodes, pods)
		on := startCluster([2]string{store, apiserver}, dir+"/"+names[i], 3, apiSettings{environment, flags})
		defer on.stop()
		both[i] = &competitor{cluster: on, load: load{api: on.api}}
		both[i].load.populate()
	}
	for _, each := range both {
		each.requests = each.storeRequests()
	}
	for turn := range turns {
		fmt.Fprintf(os.Stderr, "turn %d of %d\n", turn+1, turns)
		for _, each := range both {
			each.turn()
		}
	}
	results := [2]figures{both[0].figures(), both[1].figures()}
	fmt.Print(table(results, apiserver, stores))
	write(chart, []byte(barChart(results)))
}

func (c *competitor) turn() {
	cpu := c.cpuTime()
	machine := machineTime()
	c.load.turn()
	c.cpu += c.cpuTime() - cpu
	c.machine += machineTime() - machine
	var kilobytes float64
	for _, member := range c.members {
		// By this measure the pages of the program, which the members share, count once.
		_, resident, _ := strings.Cut(member.procFile("smaps_rollup"), "\nPss:")
		kilobytes += number(strings.Fields(resident)[0])
	}
	c.kilobytes = max(c.kilobytes, kilobytes)
}

func (c *competitor) figures() figures {
	for _, member := range c.members {
		if member.metric("etcd_debugging_mvcc_compact_revision") == 0 {
			fail("the API server has not compacted the store, see %s", member.log)
		}
	}
	requests := c.storeRequests().since(c.requests)
	latencies := slices.Sorted(slices.Values(c.load.latencies))
	return figures{
		cores:        c.cpu.Seconds() / (turns * leaseInterval).Seconds(),
		megabytes:    c.kilobytes * 1024 / 1e6,
		storeMean:    1e3 * requests.sum / requests.buckets[math.Inf(1)],
		storeP99:     1e3 * requests.quantile(0.99),
		apiP99:       1e3 * latencies[len(latencies)*99/100].Seconds(),
		machineCores: c.machine.Seconds() / (turns * leaseInterval).Seconds(),
		writes:       len(latencies),
	}
}

func (c *cluster) cpuTime() (sum time.Duration) {
	for _, member := range c.members {
		stat := member.procFile("stat")
		// After the program's name, these are utime and stime.
		for _, ticks := range strings.Fields(stat[strings.LastIndex(stat, ")")+1:])[11:13] {
			sum += time.Duration(number(ticks)) * tick
		}
	}
	return sum
}

// machineTime returns the CPU time of all processes and of the kernel.
func machineTime() (sum time.Duration) {
	stat, err := os.ReadFile("/proc/stat")
	if err != nil {
		fail("%v", err)
	}
	fields := strings.Fields(string(stat))
	// user, nice, system, irq, softirq
	for _, at := range []int{1, 2, 3, 6, 7} {
		sum += time.Duration(number(fields[at])) * tick
	}
	return sum
}

func (m *member) procFile(name string) string {
	content, err := os.ReadFile(fmt.Sprintf("/proc/%d/%s", m.process.command.Process.Pid, name))
	if err != nil {
		fail("the member ended, see %s", m.log)
	}
	return string(content)
}

func number(text string) float64 {
	value, err := strconv.ParseFloat(text, 64)
	if err != nil {
		fail("%v", err)
	}
	return value
}

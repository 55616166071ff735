package main

import (
	"fmt"
	"slices"
	"strings"
	"time"
)

// A testCase is one workload together with the entrants that run it. An entrant is a library with a
// choice of store and transport.
type testCase struct {
	table string // Cases with the same table are printed together.

	// The column names the case within its table, and is empty if the table has one case.
	column string

	load     workload
	entrants []entrant
}

func (c testCase) name() string { return strings.TrimSuffix(c.table+"/"+c.column, "/") }

// A workload holds the flags that are passed to every entrant of a case. If a field is zero, the
// benchmark program uses its default for that flag.
type workload struct {
	name                                                          string
	nodes, processes, groups, clients, writers, size, rate, state int
	delay, snapshots, least, most                                 time.Duration
}

// An entrant is one competitor in a benchmark: a program in peers/ with a choice of store,
// transport and method of reading. An empty field leaves the program's default.
type entrant struct{ peer, store, transport, method string }

// String returns the entrant's name in tables and flags, such as "ours+wal+tls".
func (e entrant) String() string {
	parts := []string{e.peer, e.store, e.transport, e.method}
	return strings.Join(slices.DeleteFunc(parts, func(s string) bool { return s == "" }), "+")
}

// measurement returns the benchmark program and the command line that run this case for the entrant
// e.
func (c testCase) measurement(e entrant) measurement {
	w := c.load
	var args strings.Builder
	args.WriteString("-workload " + w.name)
	for _, f := range []struct {
		name  string
		value any
	}{
		{"store", e.store}, {"transport", e.transport}, {"method", e.method},
		{"nodes", w.nodes}, {"processes", w.processes}, {"groups", w.groups}, {"clients", w.clients},
		{"writers", w.writers}, {"size", w.size},
		{"rate", w.rate}, {"delay", w.delay}, {"state", w.state}, {"snapshots", w.snapshots}, {"least", w.least},
		{"most", w.most},
	} {
		if f.value != "" && f.value != 0 && f.value != time.Duration(0) {
			args.WriteString(fmt.Sprintf(" -%s %v", f.name, f.value))
		}
	}
	return measurement{e.peer, args.String()}
}

// peerNames lists the directories in peers/.
var peerNames = []string{"limit", "upstream", "dragonboat", "etcd", "ours"}

var (
	limit        = entrant{peer: "limit"}
	upstreamBolt = entrant{peer: "upstream", store: "bolt"}
	upstreamWAL  = entrant{peer: "upstream", store: "raft-wal"}
	upstreamMem  = entrant{peer: "upstream", store: "mem", transport: "mem"}
	pebble       = entrant{peer: "dragonboat", store: "pebble"}
	tan          = entrant{peer: "dragonboat", store: "tan"}
	etcd         = entrant{peer: "etcd", store: "wal"}
	oursWAL      = entrant{peer: "ours", store: "wal"}
	oursTLS      = entrant{peer: "ours", store: "wal", transport: "tls"}
	oursSecret   = entrant{peer: "ours", store: "wal", transport: "secret"}
	oursGRPC     = entrant{peer: "ours", store: "wal", transport: "grpc"}
	oursBolt     = entrant{peer: "ours", store: "bolt"}
	oursLMDB     = entrant{peer: "ours", store: "lmdb"}
	oursMem      = entrant{peer: "ours", store: "mem", transport: "mem"}
	oursShared   = entrant{peer: "ours", store: "shared"}
)

const (
	kib = 1 << 10
	mib = 1 << 20
)

// allCases returns all cases, in the order in which they run in each round. If a case includes the
// baseline program peers/limit, that program is the first entrant, because the tables show each
// result as a ratio to the first entrant's result.
func allCases() []testCase {
	return slices.Concat(writeCases(), commandCases(), readCases(), delayCases(), groupCases())
}

// writeCases returns the cases in which clients write to a single cluster.
func writeCases() []testCase {
	var all []testCase
	add := func(table string, w workload, entrants []entrant, clients ...int) {
		for _, n := range clients {
			w.name, w.clients = "write", n
			all = append(all, testCase{table, fmt.Sprintf("c%d", n), w, entrants})
		}
	}
	libraries := []entrant{limit, upstreamBolt, upstreamWAL, tan, etcd, oursWAL}
	for _, clients := range []int{1, 64, 1024} {
		add("write/wal", workload{}, slices.Concat(libraries, []entrant{oursTLS, oursGRPC}), clients)
		add("write/bolt", workload{}, []entrant{limit, upstreamBolt, oursBolt, oursLMDB}, clients)
	}
	add("processes/wal", workload{processes: 3}, []entrant{limit, etcd, oursWAL, oursSecret}, 1, 4, 1024)
	// The baseline, peers/limit, runs only with three nodes, and needs a disk.
	add("memory/n1", workload{nodes: 1}, []entrant{upstreamMem, oursMem}, 1, 4)
	add("memory/n3", workload{nodes: 3}, []entrant{upstreamMem, oursMem}, 1, 4)
	add("single/wal", workload{nodes: 1}, []entrant{upstreamWAL, oursWAL}, 1, 4, 64)
	return all
}

// commandCases returns the cases that compare writes by the size of their commands.
func commandCases() []testCase {
	var all []testCase
	for _, c := range []struct{ size, clients int }{{4 * kib, 64}, {64 * kib, 16}, {512 * kib, 32}} {
		column := fmt.Sprintf("%dKiB", c.size/kib)
		onDisk := workload{name: "write", processes: 3, size: c.size, clients: c.clients}
		inMemory := workload{name: "write", nodes: 3, size: c.size, clients: c.clients}
		inMemory.most = time.Second // The logs can grow by gigabytes a second.
		all = append(all,
			testCase{"commands/wal", column, onDisk, []entrant{limit, etcd, oursWAL, oursSecret}},
			testCase{"commands/bolt", column, onDisk, []entrant{limit, upstreamBolt, oursBolt}},
			testCase{"commands/memory", column, inMemory, []entrant{upstreamMem, oursMem}},
		)
	}
	return all
}

// readCases returns the cases in which clients make linearizable reads on the leader.
func readCases() []testCase {
	entrants := []entrant{
		{peer: "upstream", method: "verify"},
		{peer: "ours", method: "verify"}, {peer: "ours", method: "readindex"}, {peer: "ours", method: "lease"},
	}
	var all []testCase
	for _, clients := range []int{1, 64} {
		column := fmt.Sprintf("c%d", clients)
		all = append(all,
			testCase{"read/quiet", column, workload{name: "read", clients: clients}, entrants},
			testCase{"read/writers", column, workload{name: "read", clients: clients, writers: 16}, entrants},
		)
	}
	return all
}

// delayCases returns the cases that measure how long a write takes: between distant nodes, beside
// snapshots, and after the leader's death.
func delayCases() []testCase {
	distant := workload{name: "write", processes: 3, rate: 1000, delay: 15 * time.Millisecond}
	large := workload{name: "write", processes: 3, size: 1000, rate: 1000, state: 2e9, snapshots: 30 * time.Second, least: 100 * time.Second}
	return []testCase{
		{"distance", "r1000", distant, []entrant{limit, upstreamBolt, upstreamWAL, tan, etcd, oursWAL}},
		{"snapshots", "2GB", large, []entrant{upstreamBolt, oursWAL}},
		{"kill", "", workload{name: "kill", processes: 3}, []entrant{upstreamBolt, oursBolt, oursWAL}},
	}
}

// groupCases returns the cases with many Raft groups in each of three processes.
func groupCases() []testCase {
	var all []testCase
	for _, w := range []workload{{name: "idle"}, {name: "write", clients: 1000}, {name: "kill"}} {
		for _, groups := range []int{1, 100, 1000} {
			w.processes, w.groups = 3, groups
			entrants := []entrant{pebble, tan, oursShared}
			// Dragonboat's store "tan" reserves about 64 MiB for each replica, which would fill
			// most disks.
			if groups > 100 {
				entrants = []entrant{pebble, oursShared}
			}
			all = append(all, testCase{"groups/" + w.name, fmt.Sprintf("g%d", groups), w, entrants})
		}
	}
	return all
}

// isLarge reports whether the workload needs minutes and gigabytes.
func (w workload) isLarge() bool { return w.state >= 1e9 }

// shortened returns the workload with less data and fewer groups, for a quick check that the
// benchmark works.
func (w workload) shortened() workload {
	w.groups, w.rate = min(w.groups, 10), w.rate/10
	w.state, w.snapshots, w.least = min(w.state, mib), w.snapshots/100, w.least/100
	return w
}

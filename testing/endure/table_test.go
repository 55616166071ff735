package endure_test

import (
	"fmt"
	"time"
)

// This file has the table, and the load of each row.

// row is one run. Its cluster has three voters, and a non-voter if that is the victim.
type row struct {
	setup  setup
	victim role
	part   part
	degree degree
	form   form
}

func (r row) String() string {
	return fmt.Sprintf("%s/%s/%s/%s/%s", r.setup, r.victim, r.part, r.degree, r.form)
}

// setup is a way to run a server.
type setup string

const (
	newRaft    setup = "NewRaft"
	defaultLog setup = "raftnode"
	ownLog     setup = "ownlog" // raftnode with the service's log store
	host       setup = "host"
)

// role is what the victim is when its fault begins.
type role string

const (
	leader   role = "leader"
	voter    role = "follower" // a voter
	nonvoter role = "nonvoter" // it has just been added, and its FSM is about to restore a snapshot
)

// part is what fails.
type part string

const (
	apply   part = "Apply" // Restore counts as one more command
	persist part = "Persist"
	disk    part = "disk" // the writes of the log, the term and the vote
	link    part = "link" // both directions, to all other servers
)

// degree is how much of its load the part still handles.
type degree string

const (
	half    degree = "half"
	stopped degree = "stopped"
)

// form is what happens after the hour.
type form string

const (
	ends     form = "ends"     // the fault ends
	failover form = "failover" // the leader is killed and restarted, and then the fault ends
)

func table() (rows []row) {
	for _, s := range []setup{newRaft, defaultLog, ownLog, host} {
		for _, v := range []role{leader, voter, nonvoter} {
			for _, p := range []part{apply, persist, disk, link} {
				for _, d := range []degree{half, stopped} {
					rows = append(rows, row{s, v, p, d, ends}, row{s, v, p, d, failover})
				}
			}
		}
	}
	return rows
}

// measuresLog reports whether a server knows the free space of its log's disk.
func (s setup) measuresLog() bool { return s == defaultLog || s == host }

// slowsLog reports whether the victim stores entries late, or never.
func (r row) slowsLog() bool {
	return r.part == disk || r.part == link || r.part == apply && r.victim == nonvoter && r.degree == stopped
}

// pinsLog reports whether a leader may keep entries for the victim, which answers but stores too few.
func (r row) pinsLog() bool { return r.slowsLog() && !(r.part == link && r.degree == stopped) }

// interval is the time between two commands. They are few and large, which costs the least.
const interval = 2 * time.Second

// commandSize returns the smallest load that reaches the limits which matter in the row.
func (r row) commandSize() int {
	switch {
	case r.victim == nonvoter && r.degree == stopped && r.pinsLog():
		return 384 << 10 // 675 MiB an hour exceed what a leader keeps for a follower
	case r.part == apply:
		return 128 << 10 // half of 225 MiB an hour exceeds what a leader admits
	case r.part == link && r.degree == half:
		return 128 << 10 // a link must carry 64 KiB within a host's Silence
	default:
		return 4 << 10
	}
}

// bytesIn returns the bytes of the commands that the row proposes in the given time.
func (r row) bytesIn(d time.Duration) int64 { return int64(r.commandSize()) * int64(d/interval) }

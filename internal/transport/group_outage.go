package transport

import (
	"sync"
	"time"
)

// This file limits the dials to a server that stays unreachable. Otherwise each call of each group
// would dial it, and look up its name.
//
// An outage begins with a dial, and ends when the server answers a call or accepts a connection for
// a snapshot. A connection alone does not end it, because another server may have the address now.
// For the transport's timeout, all dials go ahead at once, so fast failover and a quick restart lose
// no time. After that they begin dialPause apart, and callers share the failure of a dial that began
// while they waited. So no caller gets an error from before its call.

const (
	// dialPause is the time between two dials to an unreachable server. It counts for each ID that
	// is expected at an address, because the result depends on the ID. A host has one, and the calls
	// that accept any server count as another.
	dialPause = 80 * time.Millisecond

	// outageMemory is how long an outage is remembered after its latest dial.
	outageMemory = time.Minute
)

// outages holds the servers that were dialed for groups, and have not answered since.
type outages struct {
	mu sync.Mutex
	of map[destination]*outage
}

type destination struct{ id, addr string }

type outage struct {
	since  time.Time
	latest *sharedDial
	forget *time.Timer
}

// sharedDial is a dial whose result other callers may wait for.
type sharedDial struct {
	began time.Time
	done  chan struct{}
	err   error // set before done is closed
}

// begin records a new dial, unless the outage has lasted longer than grace and its latest dial is
// too recent. In that case it returns the latest dial, and isOwn is false.
func (all *outages) begin(to destination, grace time.Duration) (d *sharedDial, isOwn bool) {
	all.mu.Lock()
	defer all.mu.Unlock()
	o, now := all.of[to], time.Now()
	switch {
	case o == nil:
		o = &outage{since: now, forget: time.AfterFunc(outageMemory, func() { all.end(to) })}
		all.of[to] = o
	case now.Sub(o.since) > grace && now.Sub(o.latest.began) < dialPause:
		return o.latest, false
	}
	o.forget.Reset(outageMemory)
	o.latest = &sharedDial{began: now, done: make(chan struct{})}
	return o.latest, true
}

// end forgets a server's outage, if it has one.
func (all *outages) end(to destination) {
	all.mu.Lock()
	defer all.mu.Unlock()
	if o := all.of[to]; o != nil {
		o.forget.Stop()
		delete(all.of, to)
	}
}

// dialInTurn is like dialGroups, but shares the dials to a server that stays unreachable. It stops
// waiting for its turn when stop is closed.
func (n *Transport) dialInTurn(id, addr string, firstCall uint64, timeout time.Duration, stop <-chan struct{}) (*peerConn, error) {
	var earlier, shared *sharedDial // the latest dial before this call, and the first one after it
	var sharedDone <-chan struct{}
	for {
		d, isOwn := n.groups.outages.begin(destination{id, addr}, max(n.timeout, time.Second))
		switch {
		case isOwn:
			c, err := n.dialGroups(id, addr, firstCall, timeout)
			d.err = err
			close(d.done)
			return c, err
		case earlier == nil:
			earlier = d
		case shared == nil && d != earlier:
			shared, sharedDone = d, d.done
		}
		select {
		case <-time.After(dialPause - time.Since(d.began)):
		case <-sharedDone:
			if shared.err != nil {
				return nil, shared.err
			}
			return n.dialGroups(id, addr, firstCall, timeout)
		case <-stop:
			return nil, n.errors.Shutdown
		case <-n.stopping:
			return nil, n.errors.Shutdown
		}
	}
}

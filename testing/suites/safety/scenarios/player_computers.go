package main

import (
	"slices"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/testing/suites/safety/words"
)

// This file starts and stops the services of a history.

// computer holds everything about a server that outlasts a process, besides the deployment's disk.
type computer struct {
	id       raft.ServerID
	d        *deployment
	dir      string
	database *database
	isOlder  bool // the next process runs the older library of the history

	bootstrap []raft.Server // if set, each start bootstraps an empty disk with this list
	recovery  []raft.Server // if set, the next start recovers the server with this list

	service    *service // the last process, or nil
	isEnabled  bool     // the supervisor starts the service
	startAfter time.Time
	startError error

	hasKeptFailed atomic.Bool // see words.KeptFailed

	// A stray was made a cluster of its own. Clients avoid it until it has returned.
	isStray   atomic.Bool
	strayedAt int // the last command by then

	hasFalseList   bool // the server was a stray, and may still list only itself
	hasJoinedStray bool // the server is a stray, because its Join list has led it to one
}

func (c *computer) String() string { return string(c.id) }

func (c *computer) server() raft.Server { return raft.Server{ID: c.id, Address: c.d.address(c.id)} }

// running returns the computer's service if that has started and not ended, and otherwise nil.
func (c *computer) running() *service {
	if s := c.service; s != nil && s.hasStarted.Load() && !s.port.isClosed() {
		return s
	}
	return nil
}

func (p *player) newComputer() *computer {
	c := &computer{id: raft.ServerID(rune('a' + len(p.computers))), d: p.d, isOlder: p.BeginsOlder()}
	if p.head != nil {
		c.isOlder = p.head.isOlder
	}
	p.computers = append(p.computers, c)
	p.replaceDisk(c)
	return c
}

func (p *player) computerOf(id raft.ServerID) *computer { return p.computers[id[0]-'a'] }

func (p *player) replaceDisk(c *computer) {
	c.dir, c.database, c.bootstrap, c.recovery, c.service = p.d.dir(), new(database), nil, nil, nil
	c.hasKeptFailed.Store(false)
	c.isStray.Store(false)
	c.hasFalseList, c.hasJoinedStray = false, false
	p.d.disks[c.id] = newDisk()
	if p.Has("merging") {
		p.d.disks[c.id].snaps = new(mergingStore)
	} else if p.Has("live") {
		p.d.disks[c.id].snaps = &liveStore{database: c.database}
	}
}

// start starts services, except those that a fault keeps down. It does not wait for them.
func (p *player) start(computers ...*computer) {
	for _, c := range computers {
		c.isEnabled, c.startAfter = true, time.Time{}
	}
	p.supervise()
}

// stop shuts services down, and keeps them down.
func (p *player) stop(computers ...*computer) {
	var shutdowns []<-chan error
	for _, c := range computers {
		if c.isEnabled = false; c.running() != nil {
			shutdowns = append(shutdowns, c.service.call("Shutdown", c.service.shutdown))
		}
	}
	end := time.Now().Add(3 * time.Second) // then the supervisor loses patience
	for _, done := range shutdowns {
		_ = p.await(time.Until(end), done)
	}
	p.kill(computers...)
}

// kill ends processes at once.
func (p *player) kill(computers ...*computer) {
	for _, c := range computers {
		if c.service != nil {
			c.service.die()
		}
	}
}

// hasReturned reports whether a stray lists other voters, has a command that only the true cluster
// can have sent, or has become that cluster's only voter.
func (p *player) hasReturned(stray *computer) bool {
	voters := slices.DeleteFunc(votersOf(stray.service.Members()), func(id raft.ServerID) bool { return p.computerOf(id).hasJoinedStray })
	return len(voters) > 1 || stray.database.hasAbove(stray.strayedAt) ||
		slices.Equal(votersOf(p.list), []raft.ServerID{stray.id})
}

// joinsStray reports whether a stray has admitted a server, and the two are not the whole cluster.
func (p *player) joinsStray(c *computer) bool {
	others := slices.DeleteFunc(c.service.Members(), func(s raft.Server) bool { return s.ID == c.id })
	isInCluster := func(s raft.Server) bool { return s.ID != c.id && !p.computerOf(s.ID).isStray.Load() }
	return p.UsesAddedAPI() && len(others) > 0 && !slices.ContainsFunc(others, isInCluster) && slices.ContainsFunc(p.list, isInCluster)
}

// watchStray notes when a running server leaves the cluster for a stray, or returns.
func (p *player) watchStray(c *computer) {
	isStray := c.isStray.Load()
	if s := c.service; isStray && p.UsesAddedAPI() && s.State() == raft.Leader && len(s.Members()) > 1 {
		p.ledger.observe(words.JoinedStray) // the joiner forwards calls before it shows the stray's list
	}
	switch {
	case isStray && p.hasReturned(c):
		c.isStray.Store(false)
		c.hasJoinedStray = false
	case !isStray && p.joinsStray(c):
		c.isStray.Store(true)
		c.hasJoinedStray, c.strayedAt = true, p.ledger.lastNumber()
		p.ledger.observe(words.JoinedStray)
	}
}

// restartDelay is how long the supervisor waits before it starts a service that has ended.
const restartDelay = 2 * time.Second

func (p *player) supervise() {
	for _, c := range p.computers {
		if s := c.running(); s != nil && c.isEnabled && s.State() == raft.Shutdown {
			if slices.Contains(s.Members(), c.server()) {
				p.ledger.charge(words.Stops, 1)
			}
			s.die()
		}
		if c.running() != nil {
			p.watchStray(c)
		}
		s := c.service
		if s != nil && s.hasRecovered.Swap(false) {
			c.recovery = nil
		}
		switch {
		case s != nil && !s.isGone():
			if !s.isDead.Load() {
				c.startAfter = time.Now().Add(restartDelay)
			}
		case c.isEnabled && !time.Now().Before(c.startAfter) && !p.faults.has(c.id, "down"):
			if s != nil {
				c.startError = s.startError()
			}
			c.service, c.startAfter = p.newService(c), time.Now().Add(restartDelay)
			go c.service.run()
		}
	}
}

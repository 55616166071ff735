package raft

import (
	"context"
	"sync/atomic"
	"time"
)

// leaderLink tests whether a follower can reach its leader. Heartbeats and entries travel on the
// leader's connections, so a follower can be up to date although its calls never arrive. The groups
// of a host do not use a leaderLink, because the host tests its connections for all of them.
type leaderLink struct {
	isTesting atomic.Bool
	broken    atomic.Pointer[brokenLink]
}

// brokenLink is the reason why the leader of a term cannot be reached.
type brokenLink struct {
	term uint64
	err  error
}

// linkAttempts is how many requests must fail in a row before the link counts as broken.
const linkAttempts = 3

// failure returns why the leader of the given term cannot be reached, or nil.
func (k *leaderLink) failure(term uint64) error {
	if b := k.broken.Load(); b != nil && b.term == term {
		return b.err
	}
	return nil
}

// testLink asks the leader for its identity on a worker goroutine, until the leader answers or is
// replaced.
func (d dialer) testLink(k *leaderLink, leader serverRef, term uint64) {
	s := d.shared
	if s.forwarder == nil || !k.isTesting.CompareAndSwap(false, true) {
		return
	}
	s.workers.Go(func() {
		defer k.isTesting.Store(false)
		defer k.broken.Store(nil)
		for attempt := 1; s.status().leader.Term == term; attempt++ {
			pause := s.config.Load().answerTime()
			ctx, cancel := s.whileRunning(context.Background(), 2*pause)
			resp, err := ask(ctx, s.trans, s.localID, leader.id, leader.addr, plainRequest(ForwardIdentity))
			cancel()
			if err == nil {
				err = s.checkSender(Server{ID: leader.id, Address: leader.addr}, resp)
			}
			if err == nil {
				return
			}
			if attempt >= linkAttempts {
				k.broken.Store(&brokenLink{term, err})
			}
			select {
			case <-time.After(pause):
			case <-s.stopping:
				return
			}
		}
	})
}

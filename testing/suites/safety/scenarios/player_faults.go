package main

import (
	"errors"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/testing/suites/safety/words"
)

// This file gives the words for faults and crashes their effect.

// faults knows the faults of all servers. It is safe for concurrent use.
type faults struct {
	mu       sync.Mutex
	ends     map[ailment]time.Time
	latest   time.Time       // the end of the last fault
	moments  map[ailment]int // the moments of a call that are left until a crash
	persists map[raft.ServerID]failedPersists
}

// ailment is a fault of a server, or a call at which it crashes.
type ailment struct {
	server raft.ServerID
	word   string
}

// failedPersists counts a server's failures in a row, except for early retries.
type failedPersists struct {
	count int
	last  time.Time
}

func newFaults() *faults {
	return &faults{ends: map[ailment]time.Time{}, latest: time.Now(), moments: map[ailment]int{}, persists: map[raft.ServerID]failedPersists{}}
}

// inflict begins a fault, or prepares a crash.
func (p *player) inflict(s words.Step, targets []*computer) {
	for _, c := range targets {
		switch p.faults.add(c.id, s); s.Word {
		case "link":
			p.faults.add(p.head.id, s)
		case "down":
			p.kill(c)
		case "nopersist", "badsink", "fullsink":
			p.requestSnapshot(c)
		}
	}
}

func (f *faults) add(id raft.ServerID, s words.Step) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if call, ok := strings.CutPrefix(s.Word, words.CrashPrefix); ok {
		f.moments[ailment{id, call}] = s.Number
		return
	}
	end := time.Now().Add(time.Duration(s.Number) * time.Second)
	if a := (ailment{id, s.Word}); end.After(f.ends[a]) {
		f.ends[a] = end
	}
	if end.After(f.latest) {
		f.latest = end
	}
}

// remaining returns how long a fault will last, or 0.
func (f *faults) remaining(id raft.ServerID, word string) time.Duration {
	f.mu.Lock()
	defer f.mu.Unlock()
	if end, ok := f.ends[ailment{id, word}]; ok {
		return max(time.Until(end), 0)
	}
	return 0
}

func (f *faults) has(id raft.ServerID, word string) bool { return f.remaining(id, word) > 0 }

func (f *faults) lastEnd() time.Time {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.latest
}

// hadOneWithin reports whether a server has a fault, or has had one within the given time.
func (f *faults) hadOneWithin(id raft.ServerID, d time.Duration) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	for a, end := range f.ends {
		if a.server == id && time.Since(end) < d {
			return true
		}
	}
	return false
}

// fateOf is the filter of the network. A server's address ends with its ID.
func (f *faults) fateOf(dialer, target raft.ServerAddress, size int) fate {
	if dialer == "" || target == "" || hasPassed(f.lastEnd()) {
		return delivered
	}
	from, to := raft.ServerID(dialer[len(dialer)-1:]), raft.ServerID(target[len(target)-1:])
	either := func(word string) bool { return f.has(from, word) || f.has(to, word) }
	switch {
	case either("cut"), f.has(from, "mute"), f.has(to, "deaf"), f.has(from, "link") && f.has(to, "link"), size > 1400 && either("mtu"):
		return dropped
	case either("hangup"):
		return hungUp
	case f.has(to, "reject"):
		return rejected
	case either("distant"):
		return delayed
	default:
		return delivered
	}
}

// crashesAt counts one moment of a call, and reports whether the process dies at it. Each call has
// two moments: before its effect, and after it.
func (f *faults) crashesAt(id raft.ServerID, call string) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	left := f.moments[ailment{id, call}]
	if left > 0 {
		f.moments[ailment{id, call}]--
	}
	return left == 1
}

// expectSnapshot notes that a server's next Persist is no early retry.
func (f *faults) expectSnapshot(id raft.ServerID) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.persists[id] = failedPersists{count: f.persists[id].count}
}

// countPersist returns the number of a server's failedPersists.
func (f *faults) countPersist(id raft.ServerID, err error) int {
	f.mu.Lock()
	defer f.mu.Unlock()
	p := f.persists[id]
	if err == nil {
		p.count = 0
	} else if time.Since(p.last) >= snapshotInterval {
		p.count++
	}
	f.persists[id] = failedPersists{p.count, time.Now()}
	return p.count
}

// effect says how faults affect a call.
type effect struct {
	slowBy string
	delay  time.Duration
	hungBy string
	failBy []string
}

var errBusy = errors.New("the store is busy")

var effects = map[string]effect{
	"store":   {"slowdisk", 700 * time.Millisecond, "hungdisk", []string{"full"}},
	"delete":  {hungBy: "hungdisk"},
	"set":     {hungBy: "hungdisk"},
	"write":   {failBy: []string{"badsink", "fullsink"}},
	"close":   {hungBy: "hungdisk"},
	"list":    {failBy: []string{"busy"}},
	"open":    {failBy: []string{"busy"}},
	"apply":   {slowBy: "slowfsm", delay: 700 * time.Millisecond, hungBy: "blockfsm"},
	"persist": {"slowdisk", 5 * time.Second, "hungdisk", []string{"nopersist"}},
	"restore": {"slowfsm", 15 * time.Second, "blockfsm", []string{"norestore"}},
}

// failures has the error of each fault that fails a call.
var failures = map[string]error{
	"full":      syscall.ENOSPC,
	"fullsink":  syscall.ENOSPC,
	"badsink":   syscall.EIO,
	"busy":      errBusy,
	"nopersist": errors.New("the database can't be read"),
	"norestore": errors.New("the database can't be written"),
}

// undergo must precede each call of a service's stores and FSM. It delays or fails the call.
func (s *service) undergo(call string) error {
	e := effects[call]
	if s.faults.has(s.id, e.slowBy) {
		time.Sleep(e.delay)
	}
	time.Sleep(s.faults.remaining(s.id, e.hungBy))
	if call != "restore" || !s.traits.Has("host") || s.hasStarted.Load() {
		s.mayCrash(call)
	} else if !s.takesEffect(call) {
		return raft.ErrRaftShutdown // a host releases its files only after Open has returned
	}
	for _, word := range e.failBy {
		if s.faults.has(s.id, word) {
			return failures[word]
		}
	}
	return nil
}

// mayCrash returns only if the call takes effect, so a dead process changes nothing.
func (s *service) mayCrash(call string) {
	if !s.takesEffect(call) {
		s.isFrozen.Store(true)
		select {}
	}
}

// takesEffect passes both moments of a call, and reports whether the process outlives the first.
func (s *service) takesEffect(call string) bool {
	isAlive := !s.isDead.Load() && !s.crashesAt(call)
	if !isAlive || s.crashesAt(call) {
		s.die()
	}
	return isAlive
}

func (s *service) crashesAt(call string) bool {
	crashes := s.faults.crashesAt(s.id, call)
	if crashes {
		s.ledger.crashed()
	}
	return crashes
}

package main

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/testing/suites/safety/words"
)

// ledger records the events of a history, and keeps its score. A command is a number, counted from
// 1. A ledger is safe for concurrent use.
type ledger struct {
	log hclog.Logger

	mu     sync.Mutex
	score  words.Score
	suffix words.Symptom // of the costs that arise now
	weight float64

	stepsBegin, stepsEnd time.Time // zero until known

	commands     int
	settled      int   // the last command from before the steps
	givenUp      int   // an operator's act may have removed the commands up to this one
	isRestoring  bool  // such an act may yet remove any command
	acknowledged []int // in the order of the answers
	rushed       map[int]bool
	failed       map[int]error
	places       map[int]place
	leaders      map[uint64]raft.ServerID

	forgottenTerm uint64 // the highest term that a voter had reached before a bootstrap on a new disk
}

// place describes the state to which a command was applied.
type place struct{ commands, last int }

func newLedger(log hclog.Logger) *ledger {
	return &ledger{
		log: log, rushed: map[int]bool{}, failed: map[int]error{}, places: map[int]place{}, leaders: map[uint64]raft.ServerID{},
		score: words.Score{Broken: map[words.Symptom]string{}, Costs: map[words.Symptom]float64{}, Circumstances: map[words.Circumstance]bool{}},
	}
}

func (l *ledger) lock() (unlock func()) {
	l.mu.Lock()
	return l.mu.Unlock
}

func (l *ledger) result() words.Score {
	defer l.lock()()
	s := l.score
	s.Broken, s.Costs, s.Circumstances = maps.Clone(s.Broken), maps.Clone(s.Costs), maps.Clone(s.Circumstances)
	return s
}

// beginSteps begins to count costs.
func (l *ledger) beginSteps() {
	defer l.lock()()
	l.weight, l.settled, l.stepsBegin = 1, l.commands, time.Now()
}

// endStepsAt records that no step follows, and when the last fault ends.
func (l *ledger) endStepsAt(end time.Time) {
	defer l.lock()()
	l.stepsEnd = end
}

func (l *ledger) overlaps(servers int) {
	defer l.lock()()
	l.score.Overlaps = append(l.score.Overlaps, servers)
}

func (l *ledger) crashed() {
	l.charge(words.Crashes, 1)
	defer l.lock()()
	if l.stepsEnd.IsZero() || !hasPassed(l.stepsEnd) {
		l.score.CrashedAt = append(l.score.CrashedAt, time.Since(l.stepsBegin).Seconds())
	}
}

// beginLater counts further costs as [words.Later].
func (l *ledger) beginLater(members int) {
	defer l.lock()()
	l.suffix, l.weight = words.Later, 1/float64(members)
}

// charge adds to a cost, and returns the function that undoes this.
func (l *ledger) charge(cost words.Symptom, amount float64) (refund func()) {
	defer l.lock()()
	cost, amount = cost+l.suffix, amount*l.weight
	l.score.Costs[cost] += amount
	return func() {
		defer l.lock()()
		l.score.Costs[cost] -= amount
	}
}

func (l *ledger) breaks(promise words.Symptom, format string, args ...any) {
	defer l.lock()()
	if l.score.Broken[promise] == "" {
		l.score.Broken[promise] = fmt.Sprintf(format, args...)
		l.log.Error(string(promise) + ": " + l.score.Broken[promise])
	}
}

func (l *ledger) observe(c words.Circumstance) {
	defer l.lock()()
	l.score.Circumstances[c] = true
}

func (l *ledger) newCommand() int {
	defer l.lock()()
	l.commands++
	return l.commands
}

// newRushedCommand returns a command that counts as no duplicate, so that the cost does not depend
// on the load.
func (l *ledger) newRushedCommand() int {
	command := l.newCommand()
	defer l.lock()()
	l.rushed[command] = true
	return command
}

func (l *ledger) lastNumber() int {
	defer l.lock()()
	return l.commands
}

func (l *ledger) answered(command int, err error) {
	defer l.lock()()
	if err != nil {
		if !l.rushed[command] || promisesNoEffect(err) {
			l.failed[command] = err
		}
	} else if command > l.givenUp && !l.isRestoring {
		l.acknowledged = append(l.acknowledged, command)
	}
}

// promised returns the commands that the state must have.
func (l *ledger) promised() []int {
	defer l.lock()()
	return l.acknowledged // never modified in place
}

func (l *ledger) isPromised(command int) bool { return slices.Contains(l.promised(), command) }

// lastAcknowledged returns the last promised command, or 0.
func (l *ledger) lastAcknowledged() int {
	if all := l.promised(); len(all) > 0 {
		return all[len(all)-1]
	}
	return 0
}

// keepOnly records the recovery of a sole survivor with the given state. The survivor may have
// applied recent commands without having stored them.
func (l *ledger) keepOnly(state []int) {
	defer l.lock()()
	l.givenUp = l.commands
	l.acknowledged = slices.DeleteFunc(slices.Clone(l.acknowledged), func(c int) bool { return c > l.settled || !slices.Contains(state, c) })
	clear(l.leaders)
}

// beginRestore suspends the promises about commands, and returns the command for a backup.
func (l *ledger) beginRestore() int {
	backup := l.newCommand()
	defer l.lock()()
	l.isRestoring, l.acknowledged = true, nil
	return backup
}

// endRestore resumes the promises, with the commands that the state is known to have.
func (l *ledger) endRestore(commands ...int) {
	defer l.lock()()
	if l.isRestoring {
		l.isRestoring, l.givenUp, l.acknowledged = false, l.commands, commands
	}
}

// remember stores a value if its key is new, and returns the key's first value.
func remember[K comparable, V any](l *ledger, m map[K]V, key K, value V) (first V, isNew bool) {
	defer l.lock()()
	if first, ok := m[key]; ok {
		return first, false
	}
	m[key] = value
	return value, true
}

func (l *ledger) applied(id raft.ServerID, command int, at place) {
	if first, _ := remember(l, l.places, command, at); first != at {
		l.breaks(words.Diverged, "%s applies command %d to %+v, and not to %+v", id, command, at, first)
	}
}

// forgets records that a voter is bootstrapped again, and may have voted in any term up to this one.
func (l *ledger) forgets(term uint64) {
	defer l.lock()()
	l.forgottenTerm = max(l.forgottenTerm, term)
}

func (l *ledger) isForgotten(term uint64) bool {
	defer l.lock()()
	return term <= l.forgottenTerm
}

func (l *ledger) leads(id raft.ServerID, term uint64) {
	if first, isNew := remember(l, l.leaders, term, id); isNew {
		l.charge(words.Elections, 1)
	} else if first != id {
		l.breaks(words.TwoLeaders, "%s and %s lead term %d", first, id, term)
		if l.isForgotten(term) {
			l.observe(words.ForgottenTermLedTwice)
		}
	}
}

// audit compares a leader's state with the answers to clients. The state must have the promised
// commands.
func (l *ledger) audit(state, promised []int) {
	has := map[int]bool{}
	for _, command := range state {
		has[command] = true
		if err := l.takeFailure(command); promisesNoEffect(err) {
			l.breaks(words.AppliedRefused, "command %d: %v", command, err)
		} else if err != nil {
			l.charge(words.Duplicates, 1)
		}
	}
	if lost := slices.DeleteFunc(slices.Clone(promised), func(c int) bool { return has[c] }); len(lost) > 0 {
		l.breaks(words.LostWrite, "%d commands, the first is %d", len(lost), lost[0])
	}
}

func (l *ledger) takeFailure(command int) error {
	defer l.lock()()
	defer delete(l.failed, command)
	return l.failed[command]
}

func promisesNoEffect(err error) bool {
	return errors.Is(err, raft.ErrNotLeader) || errors.Is(err, raft.ErrEnqueueTimeout) || matchesNoEffect(err)
}

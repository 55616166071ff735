package rafttest

import (
	"slices"
	"time"
)

// agenda is a queue of functions scheduled by time. It belongs to one goroutine, which runs them.
type agenda struct {
	items []agendaItem // the scheduled functions, sorted by time
}

type agendaItem struct {
	at time.Time
	do func()
}

// in schedules do to run after d. Functions due at the same time run in the order in which they were
// scheduled.
func (a *agenda) in(d time.Duration, do func()) {
	at := time.Now().Add(d)
	i := len(a.items)
	for i > 0 && a.items[i-1].at.After(at) {
		i--
	}
	a.items = slices.Insert(a.items, i, agendaItem{at, do})
}

// until runs the scheduled functions up to the time end, and returns then, or as soon as enough returns true.
func (a *agenda) until(end time.Time, enough func() bool) {
	for !enough() {
		if len(a.items) == 0 || a.items[0].at.After(end) {
			time.Sleep(time.Until(end))
			return
		}
		item := a.items[0]
		a.items = slices.Delete(a.items, 0, 1)
		time.Sleep(time.Until(item.at))
		item.do()
	}
}

package sim

import (
	"slices"
	"time"
)

// Agenda is a queue of functions scheduled by time. It belongs to one goroutine, which runs them.
type Agenda struct {
	items []agendaItem // the scheduled functions, sorted by time
}

type agendaItem struct {
	at time.Time
	do func()
}

// In schedules do to run after d. Functions due at the same time run in the order in which they
// were scheduled.
func (a *Agenda) In(d time.Duration, do func()) {
	at := time.Now().Add(d)
	i := len(a.items)
	for i > 0 && a.items[i-1].at.After(at) {
		i--
	}
	a.items = slices.Insert(a.items, i, agendaItem{at, do})
}

// Until runs the scheduled functions as they become due. It returns at the given deadline, or as
// soon as the callback returns true.
func (a *Agenda) Until(end time.Time, enough func() bool) {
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

package pacing

import (
	"container/list"
	"sync"
)

// Lane limits the amount of data in flight to one other host. Senders that have to wait are
// admitted in order of arrival.
type Lane struct {
	size int

	mu      sync.Mutex
	used    int
	waiting list.List // the waiting senders (*turn), oldest first
}

// turn is a sender that waits for room in a Lane.
type turn struct {
	account *Account
	amount  int
	granted chan struct{}
}

// NewLane returns a Lane that admits senders as long as the amount in flight is below size.
func NewLane(size int) *Lane { return &Lane{size: size} }

// IsFull reports whether a sender would have to wait.
func (l *Lane) IsFull() bool { return l.InFlight() >= l.size }

// InFlight returns the amount that all senders together have in flight.
func (l *Lane) InFlight() int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.used
}

// Account records how much one replication session has in flight in a Lane. It is safe for
// concurrent use. A nil Account has no limit.
type Account struct {
	lane     *Lane
	held     int
	isClosed bool
}

// Open returns an empty Account.
func (l *Lane) Open() *Account { return &Account{lane: l} }

// Add adjusts the account's amount in flight by amount. Unlike Await, it does not wait for room in
// the lane.
func (a *Account) Add(amount int) {
	if a == nil || amount == 0 {
		return
	}
	a.lane.mu.Lock()
	defer a.lane.mu.Unlock()
	a.add(amount)
	a.lane.admit()
}

func (a *Account) add(amount int) {
	if !a.isClosed {
		a.held += amount
		a.lane.used += amount
	}
}

// Await waits until the lane has room, and then counts the amount as in flight. If the given
// channel is closed first, Await returns false, and the caller must close the Account.
func (a *Account) Await(amount int, over <-chan struct{}) bool {
	if a == nil {
		return true
	}
	l, t := a.lane, &turn{a, amount, make(chan struct{})}
	l.mu.Lock()
	place := l.waiting.PushBack(t)
	l.admit()
	l.mu.Unlock()
	select {
	case <-t.granted:
		return true
	case <-over:
		l.mu.Lock()
		defer l.mu.Unlock()
		l.waiting.Remove(place)
		return false
	}
}

// Close returns to the lane the whole amount that the account has in flight. Later changes of the
// account are ignored.
func (a *Account) Close() {
	if a == nil {
		return
	}
	a.lane.mu.Lock()
	defer a.lane.mu.Unlock()
	a.add(-a.held)
	a.isClosed = true
	a.lane.admit()
}

func (l *Lane) admit() {
	for l.used < l.size && l.waiting.Len() > 0 {
		t := l.waiting.Remove(l.waiting.Front()).(*turn)
		t.account.add(t.amount)
		close(t.granted)
	}
}

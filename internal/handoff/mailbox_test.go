package handoff

import (
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"
)

// The first sender to an idle mailbox is asked to process the mailbox's events. No other sender is
// asked until the mailbox has been emptied.
func TestFirstSenderServes(t *testing.T) {
	summons := 0
	b := Mailbox{Summon: func() { summons++ }}
	if first, second := b.Put(1), b.Put(2); first != Yours || second != Queued {
		t.Errorf("the outcomes are %d and %d, want Yours and Queued", first, second)
	}
	b.Take()
	if b.Leave(); summons != 1 {
		t.Errorf("Leave with an event left has summoned %d goroutines, want 1", summons)
	}
	if got := []any{b.Take(), b.Put(3), b.Take(), b.Take(), b.Put(4)}; !slices.Equal(got, []any{2, Queued, 3, nil, Yours}) {
		t.Errorf("got %v", got)
	}
}

// With many concurrent senders the mailbox delivers every event, and the events of each sender stay
// in order.
func TestNoEventIsLost(t *testing.T) {
	const senders, each = 4, 2000
	var (
		b       Mailbox
		running sync.WaitGroup

		// next has no lock, so the race detector reports any two goroutines that process events at
		// once.
		next [senders]int
	)
	serve := func() {
		for range 3 {
			e, ok := b.Take().([2]int)
			if !ok {
				return
			}
			if next[e[0]]++; next[e[0]] != e[1]+1 {
				t.Errorf("event %v is out of order", e)
			}
		}
		b.Leave()
	}
	b.Summon = func() { running.Go(serve) }
	for sender := range senders {
		running.Go(func() {
			for i := range each {
				if e := [2]int{sender, i}; sender == 0 {
					b.Hand(e, nil)
				} else if b.Put(e) == Yours {
					serve()
				}
			}
		})
	}
	if running.Wait(); next != [senders]int{each, each, each, each} {
		t.Errorf("the box has delivered %v events", next)
	}
}

func TestBoxThatIsNeverEmptyStaysSmall(t *testing.T) {
	var b Mailbox
	b.Put(0)
	for range 1000 {
		b.Put(0)
		b.Take()
	}
	if cap(b.letters) > 8 {
		t.Errorf("a box with two events has room for %d", cap(b.letters))
	}
}

// A sender that waits in Hand learns whether its event was taken, has expired or was refused. An
// expired or refused event is never delivered.
func TestHand(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := Mailbox{Summon: func() {}}
		var outcomes [3]Outcome
		for i, expired := range []<-chan time.Time{time.After(time.Second), nil, nil} {
			go func() { outcomes[i] = b.Hand(i, expired) }()
			synctest.Wait()
		}
		b.Post("posted")
		time.Sleep(time.Minute)
		taken, left := b.Take(), b.Close()
		synctest.Wait()
		if outcomes != [3]Outcome{Expired, Taken, Refused} || taken != 1 || !slices.Equal(left, []any{"posted"}) {
			t.Errorf("the outcomes are %v, event %v was taken, and %v are left", outcomes, taken, left)
		}
		if b.Post(0) || b.Hand(0, nil) != Refused {
			t.Error("a closed box accepts an event")
		}
	})
}

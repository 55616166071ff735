package recipes

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/raftstate"
	"github.com/hashicorp/raft/raftstate/statetest"
)

type Store struct {
	Keys     raftstate.Map[string, string]
	Revision uint64                       // The index of the last command that has changed keys.
	History  raftstate.Map[uint64, Event] // The latest events, by the revision before each.
}

// An Event has all changes of one command.
type Event struct {
	Revision uint64
	Changes  []Change
}

type Change struct {
	Key, Value string
	IsDeleted  bool
}

type DeletePrefix struct{ Prefix string }

func (c DeletePrefix) Apply(s *Store, tx *raftstate.Tx) (uint64, error) {
	var changes []Change
	for key := range s.Keys.In(raftstate.Prefix(c.Prefix)) {
		s.Keys.Delete(key)
		changes = append(changes, Change{Key: key, IsDeleted: true})
	}
	return s.record(tx, changes...), nil
}

// record adds changes to the running command's event, and keeps the last 1,000 events.
func (s *Store) record(tx *raftstate.Tx, changes ...Change) (revision uint64) {
	for before, last := range s.History.Backward() {
		if last.Revision == tx.Index { // The command has called record before.
			s.Revision, changes = before, append(last.Changes, changes...)
		}
		break
	}
	s.History.Set(s.Revision, Event{tx.Index, changes})
	s.Revision = tx.Index
	for oldest := range s.History.All() {
		if s.History.Len() <= 1000 {
			break
		}
		s.History.Delete(oldest)
	}
	return s.Revision
}

type Put struct{ Key, Value string }

func (c Put) Apply(s *Store, tx *raftstate.Tx) (uint64, error) {
	s.Keys.Set(c.Key, c.Value)
	return s.record(tx, Change{Key: c.Key, Value: c.Value}), nil
}

// Move is a command that runs two others.
type Move struct {
	From DeletePrefix
	To   Put
}

func (c Move) Apply(s *Store, tx *raftstate.Tx) (uint64, error) {
	_, _ = c.From.Apply(s, tx) // It can't fail.
	return c.To.Apply(s, tx)
}

var ErrGap = errors.New("the history lacks the revision")

// eventsAfter waits for changes after a revision, and returns them in order.
func eventsAfter(ctx context.Context, r *raftstate.Replica[Store], revision uint64) (events []Event, err error) {
	s, err := r.Wait(ctx, func(s Store) bool { return s.Revision != revision })
	if err != nil {
		return nil, err
	}
	if _, ok := s.History.Get(revision); !ok {
		return nil, ErrGap
	}
	for _, event := range s.History.From(revision) {
		events = append(events, event)
	}
	return events, nil
}

func follow(ctx context.Context, replica *raftstate.Replica[Store], view map[string]string) error {
	keys := func(s *Store) *raftstate.Map[string, string] { return &s.Keys }
	for update, err := range replica.Watch(ctx, keys, raftstate.Prefix("web/")) {
		if err != nil {
			return err
		}
		for change := range update.Changes {
			if change.HasNew {
				view[change.Key] = change.New
			} else {
				delete(view, change.Key)
			}
		}
	}
	return nil
}

var stores = raftstate.New[Store]("store", raftstate.Commands{"put": Put{}, "delete": DeletePrefix{}, "move": Move{}})

// inStores runs a test on three servers in virtual time. put returns the event that it causes.
func inStores(t *testing.T, test func(t *testing.T, replicas []*raftstate.Replica[Store], put func(key string) Event)) {
	statetest.Run(t, stores, func(t *testing.T, c *statetest.Cluster[Store]) {
		puts := 0
		test(t, []*raftstate.Replica[Store]{c.Replica(0), c.Replica(1), c.Replica(2)}, func(key string) Event {
			puts++
			value := fmt.Sprint(puts)
			return Event{c.Call(0, Put{key, value}), []Change{{Key: key, Value: value}}}
		})
	})
}

func TestHistory(t *testing.T) {
	inStores(t, func(t *testing.T, replicas []*raftstate.Replica[Store], put func(string) Event) {
		reads := 0
		expect := func(revision uint64, wantErr error, want ...Event) {
			t.Helper()
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			defer cancel()
			reads++ // Each read resumes on another server.
			if got, err := eventsAfter(ctx, replicas[reads%3], revision); !errors.Is(err, wantErr) || !reflect.DeepEqual(got, want) {
				t.Fatalf("after %d: got %d events and the error %v, want %d and %v", revision, len(got), err, len(want), wantErr)
			}
		}
		var all []Event
		for range 1000 {
			all = append(all, put("key"))
		}
		expect(0, nil, all...)
		last := put("key")
		expect(0, ErrGap)
		expect(all[0].Revision, nil, append(all[1:], last)...)
		expect(last.Revision, context.DeadlineExceeded)

		leader := replicas[slices.IndexFunc(replicas, func(r *raftstate.Replica[Store]) bool { return r.Node.State() == raft.Leader })].Node
		var backup bytes.Buffer
		errBackup := leader.Backup(t.Context(), &backup)
		undone := put("key")
		if err := errors.Join(errBackup, leader.RestoreBackup(t.Context(), &backup)); err != nil {
			t.Fatal(err)
		}
		expect(undone.Revision, ErrGap)
		next := put("key")
		expect(undone.Revision, ErrGap)
		expect(last.Revision, nil, next)
	})
}

func TestHistoryHasAllChangesOfACommand(t *testing.T) {
	inStores(t, func(t *testing.T, replicas []*raftstate.Replica[Store], put func(string) Event) {
		var want []Change
		for _, key := range []string{"a/1", "a/2", "a/3", "a/4", "a/5"} {
			put(key)
			want = append(want, Change{Key: key, IsDeleted: true})
		}
		before := put("other").Revision
		moved, err := raftstate.Call(t.Context(), replicas[0], Move{DeletePrefix{"a/"}, Put{"b", "all"}})
		if err != nil {
			t.Fatal(err)
		}
		events := []Event{{moved, append(want, Change{Key: "b", Value: "all"})}, put("other")}
		if got, err := eventsAfter(t.Context(), replicas[1], before); err != nil || !reflect.DeepEqual(got, events) {
			t.Errorf("got %v and the error %v, want %v", got, err, events)
		}
	})
}

func TestWatchOfAPrefix(t *testing.T) {
	inStores(t, func(t *testing.T, replicas []*raftstate.Replica[Store], put func(string) Event) {
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		want, view, ended := map[string]string{"web/a": put("web/a").Changes[0].Value}, map[string]string{}, make(chan error)
		go func() { ended <- follow(ctx, replicas[1], view) }()
		synctest.Sleep(time.Second)
		put("webs")
		want["web/\xff\x07"] = put("web/\xff\x07").Changes[0].Value
		if err := <-ended; !errors.Is(err, context.DeadlineExceeded) || !maps.Equal(view, want) {
			t.Errorf("got %v and the error %v, want %v", view, err, want)
		}
	})
}

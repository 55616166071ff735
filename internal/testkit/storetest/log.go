// Package storetest has the test code that raftboltdb and raftmdb share: sample entries, a workload
// like a node's, benchmarks, and checks of logs, stable values, crashes and damaged files.
package storetest

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"math"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/raft"
)

// Store is a combined log store and stable store.
type Store interface {
	raft.CommitTrackingLogStore
	raft.StableStore
	raft.BatchStableStore
	raft.RangeLogStore
	io.Closer
}

// Open opens a new store, which is closed at the end of the test.
type Open func(t testing.TB) Store

// Must ends the test if any of the errors is not nil.
func Must(t testing.TB, errs ...error) {
	t.Helper()
	if err := errors.Join(errs...); err != nil {
		t.Fatal(err)
	}
}

// Entries generates test log entries with the indexes first to last, the given term, and data of
// varying sizes.
func Entries(first, last, term uint64) []*raft.Log {
	var logs []*raft.Log
	for i := first; i <= last; i++ {
		logs = append(logs, &raft.Log{
			Index: i, Term: term,
			Data:       bytes.Repeat([]byte{byte(term)}, int(i*37%900)),
			AppendedAt: time.Unix(int64(i), 1),
		})
	}
	return logs
}

// Contents formats a store's first and last index, followed by its entries as index@term.
func Contents(t testing.TB, s Store) string {
	t.Helper()
	first, err1 := s.FirstIndex()
	last, err2 := s.LastIndex()
	Must(t, err1, err2)
	var ids []string
	for i := first; i <= last && last > 0; i++ {
		var l raft.Log
		err := s.GetLog(i, &l)
		if err == raft.ErrLogNotFound {
			continue
		}
		Must(t, err)
		if want := Entries(i, i, l.Term)[0]; !bytes.Equal(l.Data, want.Data) || !l.AppendedAt.Equal(want.AppendedAt) || l.Index != i {
			t.Fatalf("entry %d differs from the stored entry: %+v", i, l)
		}
		ids = append(ids, fmt.Sprintf("%d@%d", i, l.Term))
	}
	return fmt.Sprintf("%d..%d: %s", first, last, strings.Join(ids, " "))
}

// CheckLog checks the content of a log after various sequences of stores and deletes.
func CheckLog(t *testing.T, open Open) {
	for _, tt := range []struct {
		name string
		do   func(s Store) error
		want string
	}{
		{"empty", func(s Store) error { return nil }, "0..0: "},
		{"nothing", func(s Store) error { return errors.Join(s.StoreLogs(nil), s.StoreLogs([]*raft.Log{})) }, "0..0: "},
		{"append", func(s Store) error {
			return errors.Join(s.StoreLogs(Entries(1, 2, 1)), s.StoreLog(Entries(3, 3, 2)[0]))
		}, "1..3: 1@1 2@1 3@2"},
		{"index order is not text order", func(s Store) error { return s.StoreLogs(Entries(254, 257, 1)) }, "254..257: 254@1 255@1 256@1 257@1"},
		{"overwrite", func(s Store) error {
			return errors.Join(s.StoreLogs(Entries(1, 4, 1)), s.StoreLogs(Entries(2, 3, 2)))
		}, "1..4: 1@1 2@2 3@2 4@1"},
		{"gap", func(s Store) error {
			return errors.Join(s.StoreLogs(Entries(1, 2, 1)), s.StoreLogs(Entries(7, 8, 2)))
		}, "1..8: 1@1 2@1 7@2 8@2"},
		{"prefix", func(s Store) error {
			return errors.Join(s.StoreLogs(Entries(1, 5, 1)), s.DeleteRange(0, 3))
		}, "4..5: 4@1 5@1"},
		{"suffix", func(s Store) error {
			return errors.Join(s.StoreLogs(Entries(1, 5, 1)), s.DeleteRange(4, math.MaxUint64))
		}, "1..3: 1@1 2@1 3@1"},
		{"middle", func(s Store) error {
			return errors.Join(s.StoreLogs(Entries(1, 5, 1)), s.DeleteRange(2, 4))
		}, "1..5: 1@1 5@1"},
		{"over a gap", func(s Store) error {
			return errors.Join(s.StoreLogs(Entries(1, 2, 1)), s.StoreLogs(Entries(7, 9, 2)), s.DeleteRange(2, 7))
		}, "1..9: 1@1 8@2 9@2"},
		{"no range", func(s Store) error {
			return errors.Join(s.StoreLogs(Entries(4, 5, 1)), s.DeleteRange(5, 4), s.DeleteRange(1, 3), s.DeleteRange(6, 9))
		}, "4..5: 4@1 5@1"},
		{"a deleted suffix again", func(s Store) error {
			return errors.Join(s.StoreLogs(Entries(1, 5, 1)), s.DeleteRange(3, 5), s.StoreLogs(Entries(3, 4, 2)))
		}, "1..4: 1@1 2@1 3@2 4@2"},
		{"the highest possible index", func(s Store) error {
			l := &raft.Log{Index: math.MaxUint64}
			return errors.Join(s.StoreLogs(Entries(1, 1, 1)), s.StoreLog(l), s.DeleteRange(math.MaxUint64, math.MaxUint64))
		}, "1..1: 1@1"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			s := open(t)
			Must(t, tt.do(s))
			if got := Contents(t, s); got != tt.want {
				t.Errorf("the log is %s, want %s", got, tt.want)
			}
		})
	}
}

// CheckDeleteRangeOfManyPages deletes ranges that span many leaf and branch pages. A cursor that
// deletes entries while it iterates is most likely to skip some at the borders of pages. The
// function indexes lists the keys of the store's log.
func CheckDeleteRangeOfManyPages(t *testing.T, s Store, indexes func() []uint64) {
	Must(t, s.StoreLogs(Entries(1, 5000, 1)), s.DeleteRange(2, 2), s.DeleteRange(1, 2999), s.DeleteRange(4001, 4990))
	var want []uint64
	for i := uint64(3000); i <= 5000; i++ {
		if i <= 4000 || i > 4990 {
			want = append(want, i)
		}
	}
	if got := indexes(); !slices.Equal(got, want) {
		t.Errorf("%d entries are left, want %d", len(got), len(want))
	}
	Must(t, s.DeleteRange(0, math.MaxUint64))
	if got := indexes(); len(got) != 0 {
		t.Errorf("%d entries are left, want none", len(got))
	}
}

// CheckGetLogAllocates calls GetLog twice with the same Log. It checks that the second call does
// not overwrite the bytes that the first call returned.
func CheckGetLogAllocates(t *testing.T, open Open) {
	s := open(t)
	Must(t, s.StoreLogs([]*raft.Log{
		{Index: 1, Data: []byte("first"), Extensions: []byte("ext-1")},
		{Index: 2, Data: []byte("other"), Extensions: []byte("ext-2")},
		{Index: 3},
	}))
	var l raft.Log
	Must(t, s.GetLog(1, &l))
	kept := l
	Must(t, s.GetLog(2, &l), s.GetLog(3, &l))
	if string(kept.Data) != "first" || string(kept.Extensions) != "ext-1" {
		t.Errorf("later reads changed the bytes of entry 1 to %s, %s", kept.Data, kept.Extensions)
	}
	if l.Data != nil || l.Extensions != nil {
		t.Errorf("entry 3 is empty, but was read with the bytes %q, %q of another entry", l.Data, l.Extensions)
	}
	// Close unmaps the file, so the next line would fault if Data pointed into the mapping.
	Must(t, s.Close())
	kept.Data[0] = 'F'
}

// CheckCommitIndex tests that a log store persists the right commit index after various writes and
// deletions. reopen must close the store and open it again.
func CheckCommitIndex(t *testing.T, open Open, reopen func(testing.TB, Store) Store) {
	for _, tt := range []struct {
		name string
		do   func(s Store) error
		want uint64
	}{
		{"none", func(s Store) error { return s.StoreLogs(Entries(1, 3, 1)) }, 0},
		{"staged", func(s Store) error { return errors.Join(s.StoreLogs(Entries(1, 3, 1)), s.StageCommitIndex(2)) }, 0},
		{"stored with entries", func(s Store) error {
			return errors.Join(s.StageCommitIndex(2), s.StoreLogs(Entries(1, 3, 1)))
		}, 2},
		{"never above its batch", func(s Store) error {
			return errors.Join(s.StageCommitIndex(9), s.StoreLogs(Entries(1, 3, 1)), s.StoreLogs(Entries(4, 20, 1)))
		}, 3},
		{"the last one staged", func(s Store) error {
			return errors.Join(s.StageCommitIndex(1), s.StageCommitIndex(2), s.StoreLogs(Entries(1, 3, 1)))
		}, 2},
		{"kept", func(s Store) error {
			return errors.Join(s.StageCommitIndex(2), s.StoreLogs(Entries(1, 3, 1)), s.StoreLogs(Entries(4, 5, 1)))
		}, 2},
		{"moved", func(s Store) error {
			return errors.Join(s.StageCommitIndex(2), s.StoreLogs(Entries(1, 3, 1)), s.StageCommitIndex(3), s.StoreLogs(Entries(4, 5, 1)))
		}, 3},
		{"cut to the last index", func(s Store) error {
			return errors.Join(s.StageCommitIndex(5), s.StoreLogs(Entries(1, 5, 1)), s.DeleteRange(4, 5))
		}, 3},
		{"of an empty log", func(s Store) error {
			return errors.Join(s.StageCommitIndex(5), s.StoreLogs(Entries(1, 5, 1)), s.DeleteRange(1, 5))
		}, 0},
		{"without entries", func(s Store) error {
			return errors.Join(s.StoreLogs(Entries(1, 5, 1)), s.StageCommitIndex(5), s.StoreLogs(nil))
		}, 0},
	} {
		t.Run(tt.name, func(t *testing.T) {
			s := open(t)
			Must(t, tt.do(s))
			if got, err := reopen(t, s).GetCommitIndex(); got != tt.want || err != nil {
				t.Errorf("the commit index is %d, %v, want %d", got, err, tt.want)
			}
		})
	}
}

// CheckConcurrentUse checks that goroutines can use a store at the same time.
func CheckConcurrentUse(t *testing.T, open Open) {
	s := open(t)
	var wg sync.WaitGroup
	for g := range uint64(4) {
		wg.Go(func() {
			for i := g*1000 + 1; i <= g*1000+100; i++ {
				var l raft.Log
				if err := errors.Join(s.StoreLogs(Entries(i, i, g+1)), s.GetLog(i, &l)); err != nil || l.Term != g+1 {
					t.Errorf("entry %d was read back as %v, %v", i, l, err)
				}
				if i%10 == 0 {
					if err := s.DeleteRange(i-9, i-5); err != nil {
						t.Error(err)
					}
				}
			}
		})
	}
	wg.Wait()
	if got := strings.Count(Contents(t, s), "@"); got != 200 {
		t.Errorf("the log has %d entries, want 200", got)
	}
}

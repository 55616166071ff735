package raftwal

import (
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/testkit/crashtest"
	"github.com/hashicorp/raft/internal/testkit/need"
	"github.com/hashicorp/raft/internal/vfs"
)

// The tests in this file crash a store at every file system call. For each crash they vary which
// unsynced data reaches the disk.

// disk is a simulated disk that counts modifying operations. It can fail or crash at a chosen
// operation.
type disk struct {
	*crashtest.Disk
	calls int
	limit int   // crash at this call, never if 0
	fail  int   // the number of a single call that fails
	err   error // the error of that call
}

// newDisk returns a disk that contains a directory named "d".
func newDisk() *disk {
	files := crashtest.NewDisk()
	if err := errors.Join(files.Mkdir(small.Dir), files.SyncDir("/")); err != nil {
		panic(err)
	}
	return newDiskOf(files)
}

func newDiskOf(files *crashtest.Disk) *disk {
	d := &disk{Disk: files}
	files.Before = d.before
	return d
}

func (d *disk) before(op, path string) error {
	if !isChange(op) {
		return nil
	}
	d.calls++
	switch {
	case d.limit > 0 && d.calls >= d.limit:
		return crashtest.ErrCrashed
	case d.calls == d.fail:
		return d.err
	}
	return nil
}

// isChange reports whether an operation changes something, or makes it durable.
func isChange(op string) bool {
	return !slices.Contains([]string{"open", "readdir", "read", "stat", "close"}, op)
}

// unless returns nil if err matches want, and otherwise an error that shows both.
func unless(err, want error) error {
	if errors.Is(err, want) {
		return nil
	}
	return fmt.Errorf("error %v, want %v", err, want)
}

// restarted returns the disk as the next process would find it if the current process were killed.
func (d *disk) restarted() *disk { return newDiskOf(d.Restart()) }

// crash returns the disk that the next process finds after a power cut.
func (d *disk) crash(rng *rand.Rand) *disk {
	return newDiskOf(d.Crash(crashtest.Some(rng.Uint64(), rng.Uint64())))
}

// model is the expected content of a store.
type model struct {
	entries []*raft.Log
	values  map[string]string
	commit  uint64
	back    []*raft.Log // entries of a deleted prefix, which a crash may bring back
}

func (m model) clone() model {
	m.entries, m.values = slices.Clone(m.entries), maps.Clone(m.values)
	return m
}

// at returns the expected content of a store whose log begins at index first. The first index can
// vary, because a crash may undo some or all of a prefix deletion that was not yet durable.
func (m model) at(first uint64) model {
	for i, e := range m.back {
		if e.Index == first {
			m.entries = append(slices.Clone(m.back[i:]), m.entries...)
		}
	}
	m.back = nil
	return m
}

// matches compares a store with the model.
func (m model) matches(s *Store) error {
	first, _ := s.FirstIndex()
	last, _ := s.LastIndex()
	want := m.at(first).entries
	if len(want) == 0 {
		if first != 0 || last != 0 {
			return fmt.Errorf("log %d to %d, want none", first, last)
		}
	} else if first != want[0].Index || last != want[len(want)-1].Index {
		return fmt.Errorf("log %d to %d, want %d to %d", first, last, want[0].Index, want[len(want)-1].Index)
	}
	for _, e := range want {
		var got raft.Log
		if err := s.GetLog(e.Index, &got); err != nil {
			return fmt.Errorf("entry %d: %w", e.Index, err)
		}
		if got.Term != e.Term || string(got.Data) != string(e.Data) || got.Type != e.Type {
			return fmt.Errorf("entry %d is %+v, want %+v", e.Index, got, *e)
		}
	}
	for k, v := range m.values {
		if got, err := s.Get([]byte(k)); err != nil || string(got) != v {
			return fmt.Errorf("value %s is %q, %v, want %q", k, got, err, v)
		}
	}
	if len(s.values) != len(m.values) {
		return fmt.Errorf("%d values, want %d", len(s.values), len(m.values))
	}
	if got, _ := s.GetCommitIndex(); got != min(m.commit, last) {
		return fmt.Errorf("commit index %d, want %d", got, m.commit)
	}
	return nil
}

// act makes one random call on a store, and returns the model with the same change applied.
func act(s *Store, m model, rng *rand.Rand) (after model, err error) {
	m = m.clone()
	var first, next uint64
	if n := len(m.entries); n > 0 {
		first, next = m.entries[0].Index, m.entries[n-1].Index+1
	}
	switch k := rng.IntN(12); {
	case k == 0 && next > 0:
		cut := first + rng.Uint64N(next-first)
		m.entries = m.entries[:cut-first]
		m.back, m.commit = nil, min(m.commit, cut-1)
		if cut == first {
			m.commit = 0
		}
		return m, s.DeleteRange(cut, next+5)
	case k == 1 && next > first+1:
		cut := first + rng.Uint64N(next-first-1)
		m.back = append(slices.Clone(m.back), m.entries[:cut-first+1]...)
		m.entries = m.entries[cut-first+1:]
		return m, s.DeleteRange(first, cut)
	case k == 2 && next > 0:
		m.entries, m.back, m.commit = nil, nil, 0
		return m, s.DeleteRange(first, next-1)
	case k < 5:
		key, val := fmt.Sprint("key", rng.IntN(3)), fmt.Sprint(rng.Uint64())
		m.values[key], m.values["both"] = val, val
		m.back = nil
		return m, s.SetAll([]raft.StableValue{{Key: []byte(key), Bytes: []byte(val)}, {Key: []byte("both"), Bytes: []byte(val)}})
	default:
		if next == 0 {
			next = 1 + rng.Uint64N(50)
		}
		var batch []*raft.Log
		for i := range 1 + rng.Uint64N(4) {
			batch = append(batch, &raft.Log{Index: next + i, Term: rng.Uint64N(9), Data: make([]byte, rng.IntN(900))})
			for j := range batch[i].Data {
				batch[i].Data[j] = byte(rng.Uint32())
			}
		}
		m.entries = append(m.entries, batch...)
		m.back = nil
		if rng.IntN(2) == 0 {
			commit := next + rng.Uint64N(uint64(len(batch)))
			m.commit = max(m.commit, commit)
			_ = s.StageCommitIndex(commit)
		}
		return m, s.StoreLogs(batch)
	}
}

var small = Options{Dir: "d", SegmentSize: 4 << 10}

// life opens a store on a disk and makes random calls until the machine crashes. It returns a model
// for each state that the store may be in afterwards. A failed call may still have taken effect,
// unless a later call succeeded.
func life(d *disk, m model, rng *rand.Rand, actions int) (may []model, err error) {
	s, err := openStore(small, d)
	if err != nil {
		return []model{m}, err
	}
	now, may := m, []model{m}
	for range actions {
		after, err := act(s, now, rng)
		s.dir.AwaitRemovals() // so that the calls keep their numbers
		switch {
		case err != nil:
			may = append(may, after)
		case after.back != nil: // the deletion of a prefix is not durable yet
			now, may = after, append(may, after)
		default:
			now, may = after, []model{after}
		}
		if err != nil && !errors.Is(err, errDisk) {
			return may, err
		}
		if err := now.matches(s); err != nil {
			return may, fmt.Errorf("without a crash: %w", err)
		}
		if vfs.IsBroken(err) { // the store must not write again, not even in Close
			d.Before = func(op, path string) error {
				if isChange(op) {
					return fmt.Errorf("%s of %s after a flush has failed", op, path)
				}
				return nil
			}
			_, err := act(s, now, rng)
			err = errors.Join(unless(err, errDisk), s.Close())
			d.Before = d.before
			return may, err
		}
	}
	if err := s.Close(); err != nil {
		return may, err
	}
	now.back = nil // Close has made the deletion durable
	return []model{now}, nil
}

var (
	crashSeeds = need.SizeFlag("crash.seeds", 2, 6, "number of random histories that TestCrashes runs")
	errDisk    = errors.New("the disk has failed")
)

// A crash of the process or the machine, at any moment, loses no acknowledged write. A call that
// was in progress or had failed is either complete or absent. The reopened store keeps working
// until the next crash.
func TestCrashes(t *testing.T) {
	states := 0
	for seed := range uint64(crashSeeds()) {
		rng := rand.New(rand.NewPCG(seed, 0))
		dry := newDisk()
		if _, err := life(dry, model{values: map[string]string{}}, rand.New(rand.NewPCG(seed, 1)), 30); err != nil {
			t.Fatal(err)
		}
		for limit := 1; limit <= dry.calls; limit += 1 + rng.IntN(3) {
			d, m := newDisk(), model{values: map[string]string{}}
			d.limit, d.err = limit, errDisk
			choices := rand.New(rand.NewPCG(seed, 1))
			for round := range 4 { // crash, go on, crash again
				may, err := life(d, m, choices, 30)
				if err != nil && !errors.Is(err, crashtest.ErrCrashed) && !errors.Is(err, errDisk) {
					t.Fatalf("seed %d, call %d, round %d: %v", seed, limit, round, err)
				}
				if rng.IntN(3) == 0 {
					if rng.IntN(2) == 0 {
						d.FailWriteback(errDisk)
					}
					d.Evict(crashtest.Some(rng.Uint64(), rng.Uint64()))
					d = d.restarted()
				} else {
					d = d.crash(rng)
				}
				s, err := openStore(small, d)
				if err != nil {
					t.Fatalf("seed %d, call %d, round %d: %v", seed, limit, round, err)
				}
				states++
				if m, err = found(s, may); err != nil {
					t.Fatalf("seed %d, call %d, round %d: %v", seed, limit, round, err)
				}
				d = d.restarted()
				// Open must make durable whatever it has read. Check that by sometimes cutting the
				// power before any further write.
				if rng.IntN(2) == 0 {
					d = d.crash(rng)
				}
				d.limit, d.err = d.calls+1+rng.IntN([]int{20, 60}[rng.IntN(2)]), errDisk
				d.Reached = crashtest.Some(rng.Uint64(), rng.Uint64())
				if rng.IntN(2) == 0 {
					d.fail = d.calls + 1 + rng.IntN(d.limit-d.calls)
				}
			}
		}
	}
	t.Logf("%d states after a crash", states)
}

// found compares the store with the candidate models in may, and returns the last model that
// matches.
func found(s *Store, may []model) (model, error) {
	first, _ := s.FirstIndex()
	var errs []error
	for _, m := range slices.Backward(may) {
		err := m.matches(s)
		if err == nil {
			return m.at(first), nil
		}
		errs = append(errs, err)
	}
	return model{}, errors.Join(errs...)
}

package sharedlog

import (
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/testkit/crashtest"
	"github.com/hashicorp/raft/internal/wal"
)

var crashSeeds = flag.Uint64("crash.seeds", 1, "number of random histories that TestCrashes runs")

// content is everything that one group has stored: its entries, its commit index and one stable
// value.
type content struct {
	first, commit uint64
	entries       []string
	value         string
}

func (c content) equal(o content) bool {
	return c.first == o.first && c.commit == o.commit && c.value == o.value && slices.Equal(c.entries, o.entries)
}

func (c content) String() string {
	return fmt.Sprintf("{%d entries from %d, commit %d, value %q}", len(c.entries), c.first, c.commit, c.value)
}

func contentOf(l *Log, name string) (c content, err error) {
	s, err := l.Store(name)
	if err != nil {
		return c, err
	}
	defer s.Close()
	value, _ := s.Get([]byte("k"))
	c.value = string(value)
	c.first, _ = s.FirstIndex()
	c.commit, _ = s.GetCommitIndex()
	last, _ := s.LastIndex()
	err = s.ReadLogs(max(c.first, 1), last, func(e *raft.Log) bool {
		c.entries = append(c.entries, string(e.Data))
		return true
	})
	return c, err
}

// history makes random calls on a log, for one busy group and some quiet ones, and tracks their
// expected content.
type history struct {
	t   *testing.T
	rng *rand.Rand
	now [6]content   // the expected content of each group
	may [6][]content // other content that each group may have after a crash

	crashes         []*crashtest.Disk // disk states after simulated crashes, not checked yet
	states, cleaned int
}

// act makes one random call and waits for the cleaning that follows.
func (h *history) act(l *Log) {
	i, size := 0, 900
	if h.rng.IntN(3) == 0 {
		i, size = 1+h.rng.IntN(len(h.now)-1), 100
	}
	c, name := h.now[i], fmt.Sprint(i)
	s := storeOf(h.t, l, name)
	defer s.Close()
	n, durable := uint64(len(c.entries)), true
	var call func() error
	switch k := h.rng.IntN(12); {
	case k < 2 && i > 3:
		c, call = content{}, func() error { return errors.Join(s.Close(), l.Remove(name)) }
	case k == 2 && n > 0:
		from := c.first + h.rng.Uint64N(n)
		c.entries, c.commit = c.entries[:from-c.first], min(c.commit, from-1)
		if from == c.first {
			c.first, c.commit = 0, 0
		}
		call = func() error { return s.DeleteRange(from, from+n) }
	case k == 3 && n > 1 || n > 8:
		cut := 1 + h.rng.Uint64N(n-1)
		c.entries, c.first, durable = c.entries[cut:], c.first+cut, false
		call = func() error { return s.DeleteRange(0, c.first-1) }
	case k < 6:
		c.value = fmt.Sprint(h.rng.Uint32())
		call = func() error { return s.Set([]byte("k"), []byte(c.value)) }
	default:
		if n == 0 {
			c.first = 1 + h.rng.Uint64N(50)
		}
		var logs []*raft.Log
		for j := range 1 + h.rng.Uint64N(4) {
			data := strings.Repeat(fmt.Sprintf("%08x", h.rng.Uint32()), h.rng.IntN(size/8))
			logs, c.entries = append(logs, &raft.Log{Index: c.first + n + j, Data: []byte(data)}), append(slices.Clip(c.entries), data)
		}
		c.commit = c.first + n
		call = func() error { return errors.Join(s.StageCommitIndex(c.commit), s.StoreLogs(logs)) }
	}
	h.may[i] = append(h.may[i], h.now[i], c)
	err := call()
	l.waitIdle()
	h.checkCrashes()
	if err == nil {
		if h.now[i] = c; durable {
			h.may[i] = nil
		}
	} else if !errors.As(err, new(syscall.Errno)) || errors.Is(err, wal.ErrMisplaced) {
		h.t.Fatalf("group %s: %v", name, err)
	}
}

// check fails the test unless each group has its expected content or one of the alternatives in
// may. It returns the content found.
func (h *history) check(l *Log, may [6][]content) (found [6]content) {
	for i := range h.now {
		c, err := contentOf(l, fmt.Sprint(i))
		if err != nil || !c.equal(h.now[i]) && !slices.ContainsFunc(may[i], c.equal) {
			h.t.Fatalf("group %d has %v, error %v; want %v or one of %v", i, c, err, h.now[i], may[i])
		}
		found[i] = c
	}
	return found
}

// checkCrashes opens and checks the log in each simulated crash state that was recorded since the
// previous call of checkCrashes.
func (h *history) checkCrashes() {
	for _, d := range h.crashes {
		l, err := Open("d", small(d))
		must(h.t, err)
		h.check(l, h.may)
		h.states++
	}
	h.crashes = nil
}

func (h *history) some() crashtest.Choose { return crashtest.Some(h.rng.Uint64(), h.rng.Uint64()) }

// live simulates one process that uses the log on the disk d. About one in every failEvery disk
// operations fails. live returns the state of the disk after the process has ended.
func (h *history) live(d *crashtest.Disk, failEvery int) *crashtest.Disk {
	l, err := Open("d", small(d))
	must(h.t, err)
	// The content found after this restart must survive later crashes.
	h.now, h.may = h.check(l, h.may), [6][]content{}
	broken := false
	d.Reached = h.some()
	d.Before = func(op, path string) error {
		if !isChange(op) {
			return nil
		}
		// The log may still remove the temporary file whose fsync failed.
		if broken && op != "remove" {
			h.t.Errorf("%s of %s after a failed flush", op, path)
		}
		h.crashes = append(h.crashes, d.Crash(h.some()))
		if h.rng.IntN(failEvery) > 0 {
			return nil
		}
		broken = broken || strings.HasPrefix(op, "sync")
		return []error{syscall.ENOSPC, syscall.EMFILE}[h.rng.IntN(2)]
	}
	for n := 0; n < 50 && !broken; n++ {
		h.act(l)
		h.check(l, [6][]content{})
	}
	if broken != errors.Is(l.Stats().Err, syscall.EIO) {
		h.t.Errorf("a flush has failed: %t; the log reports %v", broken, l.Stats().Err)
	}
	h.act(l)
	if h.rng.IntN(2) == 0 {
		_ = l.Close() // an injected disk failure may hit Close
		h.checkCrashes()
	}
	if l.cleaning.of != nil {
		h.cleaned++
	}
	if h.rng.IntN(2) == 0 {
		return d.Crash(h.some())
	}
	d.Evict(h.some())
	return d.Restart()
}

// The test simulates a crash before each file system operation. No acknowledged write may be lost,
// and the interrupted call must take effect completely or not at all. The crashes also happen
// during cleaning, and after failed writes and fsyncs.
func TestCrashes(t *testing.T) {
	states, cleaned := 0, 0
	for seed := range *crashSeeds {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			h := history{t: t, rng: rand.New(rand.NewPCG(seed, 0))}
			d := crashtest.NewDisk()
			for _, failEvery := range []int{1 << 30, 40, 10, 1 << 30, 20, 10, 100} {
				d = h.live(d, failEvery)
			}
			d.Room = 1 // a full disk
			h.live(d, 1<<30)
			states, cleaned = states+h.states, cleaned+h.cleaned
		})
	}
	if t.Logf("%d states after a crash; %d processes emptied segments", states, cleaned); cleaned == 0 {
		t.Error("no segment was emptied")
	}
}

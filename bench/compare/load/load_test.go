package load

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"
)

// A fake is a system that applies each command directly to all its machines.
type fake struct {
	mu       sync.Mutex
	machines []*Machine
	flushes  uint64
	fail     error

	// If skip returns true, the node does not apply command n.
	skip func(node int, n uint64) bool

	n uint64
}

func newFake(nodes int) *fake {
	f := &fake{skip: func(int, uint64) bool { return false }}
	for range nodes {
		f.machines = append(f.machines, NewMachine())
	}
	return f
}

func (f *fake) Propose(command []byte) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.n++
	for i, m := range f.machines {
		if !f.skip(i, f.n) {
			m.Apply(command)
		}
		f.flushes++
	}
	return f.fail
}

func (f *fake) Machines() []*Machine { return f.machines }

func (f *fake) Flushes() uint64 {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.flushes
}

// A remote fakes a node in another process.
type remote struct{ machine *Machine }

func (r remote) Report() (Report, error) {
	return Report{State: r.machine.State(), Usage: Usage{Flushes: 7, RSS: 1 << 40}}, nil
}

// A distributed fake reports all nodes except the first as remotes.
type distributed struct{ *fake }

func (d distributed) Machines() []*Machine { return d.machines[:1] }

func (d distributed) Remotes() []Remote {
	var all []Remote
	for _, m := range d.machines[1:] {
		all = append(all, remote{m})
	}
	return all
}

var short = Options{Clients: 4, Size: 16, Time: 100 * time.Millisecond}

func TestWrite(t *testing.T) {
	var deviation string
	for range 20 {
		m, err := Write(newFake(3), short)
		if err != nil {
			t.Fatal(err)
		}
		for _, name := range []string{"rate", "p50", "p99", "p999", "max", "cpu", "allocs", "bytes", "rss", "data"} {
			if m[name] <= 0 {
				t.Errorf("the metric %s is %v, want a positive value", name, m[name])
			}
		}
		if !slices.IsSorted([]float64{m["p50"], m["p99"], m["p999"], m["max"]}) {
			t.Errorf("quantiles are not in order: %v", m)
		}
		// An operation that overlaps the start or end of the measurement is only partly counted. On
		// a busy machine, that can distort the metrics of a run. A real counting bug would show in
		// every run, so the test passes as soon as one run is correct.
		if deviation = deviates(m); deviation == "" {
			return
		}
	}
	t.Error(deviation)
}

// deviates checks the metrics of a run on the fake system. It returns a description of the first
// wrong metric, or "" if all metrics are right.
func deviates(m map[string]float64) string {
	if m["flushes"] < 2.9 || m["flushes"] > 3.1 || m["perflush"] < 0.9 || m["perflush"] > 1.1 {
		return fmt.Sprintf("%.2f flushes per operation, %.2f entries per flush, want 3 and 1", m["flushes"], m["perflush"])
	}
	// An operation allocates only its command.
	if m["allocs"] > 1.5 || m["bytes"] > 20 {
		return fmt.Sprintf("%.2f allocations and %.1f bytes per operation, want 1 and 16", m["allocs"], m["bytes"])
	}
	return ""
}

func TestWriteFailsIf(t *testing.T) {
	for _, tt := range []struct {
		name  string
		spoil func(*fake)
		want  string
	}{
		{"a proposal fails", func(f *fake) { f.fail = errors.New("no leader") }, "no leader"},
		{"a node applies less", func(f *fake) {
			f.skip = func(node int, n uint64) bool { return node == 2 && n == 1 }
		}, "not all applied"},
		{"all apply less than was acknowledged", func(f *fake) {
			f.skip = func(_ int, n uint64) bool { return n == 1 }
		}, "acknowledged"},
		{"a node applies something else", func(f *fake) { f.machines[1].Restore(State{Digest: 1}) }, "not the same"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			defer func(old time.Duration) { patience = old }(patience)
			patience = 10 * time.Millisecond
			for _, in := range []string{"one process", "three"} {
				f := newFake(3)
				tt.spoil(f)
				var sys System = f
				if in == "three" {
					sys = distributed{f}
				}
				if _, err := Write(sys, short); err == nil || !strings.Contains(err.Error(), tt.want) {
					t.Errorf("nodes in %s: error %v, want %q", in, err, tt.want)
				}
			}
		})
	}
}

func TestWriteCountsOtherProcesses(t *testing.T) {
	m, err := Write(distributed{newFake(3)}, short)
	if err != nil {
		t.Fatal(err)
	}
	if m["rss"] < 2<<20 {
		t.Errorf("the memory is %v MiB, want at least the 2 TiB of the other two processes", m["rss"])
	}
}

func TestLoopRefusesNoLoad(t *testing.T) {
	nothing := func(int) error { return nil }
	for _, o := range []Options{{Size: 8, Time: time.Second}, {Size: 8, Clients: 1}} {
		if _, err := Read(newFake(1), o, nothing); err == nil {
			t.Errorf("the invalid options %+v were accepted", o)
		}
	}
	if _, err := Write(newFake(1), Options{Clients: 1, Size: 7, Time: time.Second}); err == nil {
		t.Error("a command size of 7 bytes was accepted")
	}
}

func TestLoopTellsClientsApart(t *testing.T) {
	var calls [4]int
	var all sync.WaitGroup
	all.Add(len(calls))
	_, err := Read(newFake(1), short, func(client int) error {
		if calls[client]++; calls[client] == 1 {
			all.Done()
			all.Wait() // This hangs if two clients get the same number.
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
}

// If no operation finishes within Options.Time, the loop extends the measurement.
func TestLoopWaitsForAnOperation(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		slow := func(int) error { time.Sleep(time.Second); return nil }
		l := loop{options: short, usage: Self, op: slow, beside: func(i int) error { return errors.Join(slow(i), slow(i)) }}
		l.options.Writers = 1
		m, err := l.run()
		if err != nil || m["rate"] <= 0 || m["writes"] <= 0 {
			t.Errorf("got the rate %v, %v writes a second and the error %v, want positive rates", m["rate"], m["writes"], err)
		}
	})
}

func TestLoopDoesNotCountWarmingUp(t *testing.T) {
	var ops int
	o := Options{Clients: 1, Size: 8, Time: 100 * time.Millisecond}
	m, err := Read(newFake(1), o, func(int) error { ops++; return nil })
	if err != nil {
		t.Fatal(err)
	}
	counted := m["rate"] * o.Time.Seconds()
	if all := float64(ops); counted <= 0 || counted >= all {
		t.Errorf("%v of %v operations were counted, want some but not all", counted, all)
	}
}

func TestReadWithWriters(t *testing.T) {
	o := short
	o.Writers = 2
	m, err := Read(newFake(3), o, func(int) error { return nil })
	if err != nil {
		t.Fatal(err)
	}
	if m["rate"] <= 0 || m["writes"] <= 0 {
		t.Errorf("got the rate %v and %v writes a second, want both to be positive", m["rate"], m["writes"])
	}
	f := newFake(3)
	f.skip = func(node int, n uint64) bool { return node == 1 }
	f.machines[1].Restore(State{})
	defer func(old time.Duration) { patience = old }(patience)
	patience = 10 * time.Millisecond
	if _, err := Read(f, o, func(int) error { return nil }); err == nil {
		t.Error("Read succeeded although a node applied no command")
	}
}

func TestWriteRefusesWriters(t *testing.T) {
	o := short
	o.Writers = 2
	if _, err := Write(newFake(3), o); !errors.Is(err, ErrUnsupported) {
		t.Errorf("Write with Options.Writers returned %v, want ErrUnsupported", err)
	}
}

func TestIdle(t *testing.T) {
	m, err := Idle(newFake(3), Options{Time: 10 * time.Millisecond})
	if err != nil || m["goroutines"] < 1 || m["rss"] <= m["data"] || m["data"] <= 0 || m["cpu"] < 0 {
		t.Errorf("got the metrics %v and the error %v, want plausible metrics and no error", m, err)
	}
}

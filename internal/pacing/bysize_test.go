package pacing

import (
	"math"
	"math/rand/v2"
	"testing"
	"time"
)

const mib = 1 << 20

// A run is a number of entries of one size.
type run struct{ entries, size int }

func logOf(runs ...run) *LogSize {
	var l LogSize
	for _, r := range runs {
		for range r.entries {
			l.Add(l.last.index+1, r.size)
		}
	}
	return &l
}

func TestRule(t *testing.T) {
	rule := SnapshotRule{Threshold: 8192, Trailing: 10240, ShortLog: 64 * mib}
	for _, tt := range []struct {
		name  string
		state int64
		log   *LogSize
		isDue bool
		keep  uint64
	}{
		{"an empty log", 0, logOf(), false, 10240},
		{"a small state, below the count", mib, logOf(run{8191, 128}), false, 10240},
		{"a small state, at the count", mib, logOf(run{8192, 128}), true, 10240},
		{"a large state, below a quarter", 400 * mib, logOf(run{102399, 1024}), false, 102399},
		{"a large state, at a quarter", 400 * mib, logOf(run{102400, 1024}), true, 102400},
		{"a large state, far above a quarter", 400 * mib, logOf(run{300000, 1024}), true, 102400},
		{"large commands, below the short log", mib, logOf(run{63, mib}), false, 10240},
		{"large commands, above the short log", mib, logOf(run{100, mib}), true, 64},
		{"large commands, below a large state", 400 * mib, logOf(run{399, mib}), false, 10240},
		{"large commands, above a large state", 400 * mib, logOf(run{500, mib}), true, 400},
		{"small commands after large ones", 400 * mib, logOf(run{200, mib}, run{51200, 1024}), true, 51250},
		{"one command above all limits", mib, logOf(run{10, 64}, run{1, 65 * mib}), true, 1},
	} {
		backlog := Backlog{Entries: tt.log.last.index, Bytes: tt.log.BytesAfter(0), Size: tt.state, MaxEntries: math.MaxUint64}
		if isDue, keep := rule.IsDue(backlog), rule.Keep(tt.log, tt.state, math.MaxUint64); isDue != tt.isDue || keep != tt.keep {
			t.Errorf("%s: due is %v, and %d entries are kept, want %v and %d", tt.name, isDue, keep, tt.isDue, tt.keep)
		}
		if rule.IsDue(Backlog{Size: tt.state, MaxEntries: math.MaxUint64}) {
			t.Errorf("%s: a snapshot is due right after another", tt.name)
		}
	}
}

// Each row changes a backlog that bytes would put off: 10 MiB of log after a snapshot of 400 MiB.
func TestReasonsBesideBytes(t *testing.T) {
	rule := SnapshotRule{Threshold: 8192, Trailing: 10240, ShortLog: 64 * mib}
	for _, tt := range []struct {
		name   string
		change func(*Backlog)
		isDue  bool
	}{
		{"no other reason", func(*Backlog) {}, false},
		{"a replay of ten seconds", func(b *Backlog) { b.Replay = 10 * time.Second }, false},
		{"a longer replay", func(b *Backlog) { b.Replay = 11 * time.Second }, true},
		{"a replay beyond its share", func(b *Backlog) { b.Replay, b.MaxReplay = 5*time.Second, time.Second }, true},
		{"the same beside a slow snapshot", func(b *Backlog) { b.Replay, b.MaxReplay = 4*time.Second, time.Second }, false},
		{"a replay of four slow snapshots", func(b *Backlog) { b.Replay, b.Took = 4*time.Minute, time.Minute }, false},
		{"a replay of more than four", func(b *Backlog) { b.Replay, b.Took = 5*time.Minute, time.Minute }, true},
		{"a snapshot of six hours", func(b *Backlog) { b.Age = 6 * time.Hour }, false},
		{"an older snapshot", func(b *Backlog) { b.Age = 6*time.Hour + time.Second }, true},
		{"a clock that was set back a little", func(b *Backlog) { b.Age = -time.Minute }, false},
		{"a snapshot from next year", func(b *Backlog) { b.Age = -365 * 24 * time.Hour }, true},
		{"no room for a longer log", func(b *Backlog) { b.MaxEntries = 0 }, true},
		{"room for this log", func(b *Backlog) { b.MaxEntries = b.Entries }, false},
		{"room for a shorter log", func(b *Backlog) { b.MaxEntries = b.Entries - 1 }, true},
	} {
		b := Backlog{Entries: 8192, Bytes: 10 * mib, Size: 400 * mib, Took: time.Second, MaxEntries: math.MaxUint64}
		if tt.change(&b); rule.IsDue(b) != tt.isDue {
			t.Errorf("%s: due is %t", tt.name, !tt.isDue)
		}
		if b.Entries--; rule.IsDue(b) {
			t.Errorf("%s: a snapshot is due below the threshold", tt.name)
		}
	}
	if rule.IsDue(Backlog{Entries: 100, Bytes: 100 * mib}) {
		t.Error("bytes have decided without room for a longer log")
	}
	if (SnapshotRule{}).IsDue(Backlog{}) {
		t.Error("with a threshold of 0, a snapshot is due without any entry")
	}
}

func TestKeepWithinMaxEntries(t *testing.T) {
	rule, log := SnapshotRule{Threshold: 1024, Trailing: 256, ShortLog: 16 * mib}, logOf(run{5000, 1024})
	for maxEntries, want := range map[uint64]uint64{0: 256, 2047: 256, 2048: 2048} {
		if keep := rule.Keep(log, 8*mib, maxEntries); keep != want {
			t.Errorf("with room for %d entries, %d are kept, want %d", maxEntries, keep, want)
		}
	}
}

// Whatever happens to a log, its sums are wrong by at most the pieces at both ends of a range, and
// by one more for each truncation.
func TestLogAgainstExactSizes(t *testing.T) {
	for seed := range uint64(30) {
		random := rand.New(rand.NewPCG(seed, 0))
		sizes := []int{0} // by index
		add := func(l *LogSize) {
			largest := []int{100, 10_000, 3 * mib}[random.IntN(3)]
			for range random.IntN(300) {
				sizes = append(sizes, 64+random.IntN(largest))
				l.Add(uint64(len(sizes)-1), sizes[len(sizes)-1])
			}
		}
		var l, older LogSize
		add(&older)
		add(&l)
		l.AddBefore(older)
		floor, tolerance := 0, int64(pieceSize)
		within := func() int { return floor + random.IntN(len(sizes)-floor) }
		exact := func(after int) (sum int64) {
			for _, size := range sizes[after+1:] {
				sum += int64(size)
			}
			return sum
		}
		for range 40 {
			switch random.IntN(8) {
			case 0:
				sizes, tolerance = sizes[:within()+1], tolerance+pieceSize
				l.DropAfter(uint64(len(sizes) - 1))
			case 1:
				floor = within()
				l.DropThrough(uint64(floor))
			default:
				add(&l)
			}
			index := within()
			want := exact(index)
			if got := l.BytesAfter(uint64(index)); max(got-want, want-got) > tolerance {
				t.Fatalf("seed %d: %d bytes follow entry %d, want %d", seed, got, index, want)
			}
			entries, _ := l.Newest(want)
			if got := exact(len(sizes) - 1 - int(entries)); got < want-tolerance || entries > 0 && exact(len(sizes)-int(entries)) > want+tolerance {
				t.Fatalf("seed %d: the newest %d entries have %d bytes, want %d", seed, entries, got, want)
			}
		}
		if l.DropThrough(l.last.index); len(l.starts) > 1 {
			t.Fatalf("seed %d: %d pieces are left of an empty log", seed, len(l.starts))
		}
	}
}

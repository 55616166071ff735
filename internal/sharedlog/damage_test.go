package sharedlog

import (
	"bytes"
	"errors"
	"path/filepath"
	"slices"
	"testing"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/testkit/crashtest"
	"github.com/hashicorp/raft/internal/wal"
)

// eventful returns a disk with a closed log. The log has been through every kind of change that a
// damaged record could undo: a replaced vote, a truncation, a removed group, a recreated group and
// moved data. Data that a group still needs has the text "LIVE", followed by the group's name.
// Obsolete data has the text "DEAD".
func eventful(t *testing.T) *crashtest.Disk {
	d := crashtest.NewDisk()
	l := open(t, "d", small(d))
	vote, cut, gone, again, moved := storeOf(t, l, "v"), storeOf(t, l, "c"), storeOf(t, l, "g"), storeOf(t, l, "a"), storeOf(t, l, "m")
	key := []byte("k")
	put := func(s *Store, index uint64, data string) error {
		return s.StoreLog(&raft.Log{Index: index, Term: 1, Data: []byte(data)})
	}
	must(t, errors.Join(put(moved, 1, "LIVEm"), moved.Set(key, []byte("LIVEm"))))
	l.waitIdle()
	must(t, l.emptyThrough(l.active()))
	must(t, errors.Join(
		vote.Set(key, []byte("DEAD")), vote.Set(key, []byte("LIVEv")),
		put(cut, 1, "DEAD"), put(cut, 2, "LIVEc"), put(cut, 3, "DEAD"), put(cut, 4, "DEAD"),
		cut.DeleteRange(3, 4), put(cut, 3, "LIVEc"), cut.DeleteRange(1, 1),
	))
	l.waitIdle()
	must(t, errors.Join(
		// The group's values are in a later segment than its entries.
		l.roll(), cut.Set(key, []byte("LIVEc")),
		put(gone, 1, "DEAD"), gone.Set(key, []byte("DEAD")), gone.Close(), l.Remove("g"),
		put(again, 1, "DEAD"), again.Close(), l.Remove("a"), put(storeOf(t, l, "a"), 1, "LIVEa"),
		storeOf(t, l, "z").Set(key, []byte("LAST")), l.Close(),
	))
	return d
}

// survivors opens the log on d and returns it with the names of its damaged groups. It fails the
// test if any other group differs from want.
func survivors(t *testing.T, d *crashtest.Disk, want map[string]content) (l *Log, damaged []string) {
	t.Helper()
	l = open(t, "d", small(d))
	if got := l.Groups(); len(got) != len(want) {
		t.Fatalf("the groups are %q", got)
	}
	for _, name := range l.Groups() {
		got, err := contentOf(l, name)
		if errors.Is(err, ErrDamaged) && l.IsDamaged(name) {
			damaged = append(damaged, name)
		} else if err != nil || !got.equal(want[name]) {
			t.Fatalf("group %q has %v, want %v: %v", name, got, want[name], err)
		}
	}
	return l, damaged
}

func contents(t *testing.T, d *crashtest.Disk) (all map[string]content, files []string) {
	l := open(t, "d", small(d.Crash(crashtest.Everything)))
	all = map[string]content{}
	for _, name := range l.Groups() {
		c, err := contentOf(l, name)
		must(t, err)
		all[name] = c
	}
	for _, s := range l.segments {
		files = append(files, s.Name)
	}
	return all, files
}

// Flipping any one bit never brings back a deleted vote, entry or group. At most one group is
// damaged: the group whose data contains the bit. Until that group is removed, opening it fails,
// even after restarts and cleaning.
func TestFlippedBit(t *testing.T) {
	good := eventful(t)
	want, files := contents(t, good)
	for _, name := range files {
		whole := readFile(t, good, name)
		for at, b := range whole {
			d := good.Crash(crashtest.Everything)
			overwrite(t, d, name, at, b^1<<(at%8))
			if last := bytes.Index(whole, []byte("LAST")); last >= 0 && at > last-wal.HeadSize && at < last+wal.HeadSize {
				continue // Open refuses a log whose last record is damaged
			}
			l, damaged := survivors(t, d, want)
			isLive, isDead := bytes.HasPrefix(whole[at:], []byte("LIVE")), bytes.HasPrefix(whole[at:], []byte("DEAD"))
			if len(damaged) > 1 || isDead && damaged != nil || isLive && !slices.Equal(damaged, []string{string(whole[at+4])}) {
				t.Fatalf("a flipped bit in %s at offset %d damages the groups %q", name, at, damaged)
			}
			if damaged != nil || at%16 == 0 {
				checkLasts(t, l, d, want, damaged)
			}
		}
	}
}

// checkLasts checks that damage persists. It repeatedly cleans the oldest segment and simulates a
// power cut, and expects the same damaged groups each time. It then checks that Remove clears the
// damage.
func checkLasts(t *testing.T, l *Log, d *crashtest.Disk, want map[string]content, damaged []string) {
	t.Helper()
	for range 3 {
		must(t, l.emptyThrough(l.segments[0]))
		d = d.Crash(crashtest.Nothing)
		var still []string
		if l, still = survivors(t, d, want); !slices.Equal(still, damaged) {
			t.Fatalf("%q were damaged, and after cleaning %q", damaged, still)
		}
	}
	for _, name := range damaged {
		must(t, errors.Join(l.Remove(name), l.Close()))
		if !storeOf(t, open(t, "d", small(d)), name).IsEmpty() {
			t.Fatalf("group %q is not empty after Remove", name)
		}
	}
}

// If several bits are damaged inside an entry, only that entry's group is affected. Such damage
// anywhere else could make it impossible to tell which group a record belongs to, so Open refuses
// the whole log.
func TestLargerDamage(t *testing.T) {
	good := eventful(t)
	want, files := contents(t, good)
	for _, c := range []struct {
		find    string
		damaged []string // nil: the log is refused
	}{{"LIVEc", []string{"c"}}, {"LIVEv", nil}, {"\x01\x01c", nil}} {
		d := good.Crash(crashtest.Everything)
		// In the last test case, this changes the group name in a truncation record to "m".
		overwrite(t, d, files[0], bytes.Index(readFile(t, d, files[0]), []byte(c.find)), 1, 1, 'm')
		if c.damaged == nil {
			wantErr(t, errOf(Open("d", small(d))), ErrCorrupt)
		} else if _, damaged := survivors(t, d, want); !slices.Equal(damaged, c.damaged) {
			t.Errorf("overwriting %q damages the groups %q", c.find, damaged)
		}
	}
}

// Cleaning copies an entry to a new segment. Damage to the old copy is then harmless, even if a
// crash has prevented the removal of the old segment.
func TestDamageOfMovedOriginal(t *testing.T) {
	d := crashtest.NewDisk()
	l := open(t, "d", small(d))
	must(t, add(storeOf(t, l, "quiet"), 100))
	l.waitIdle()
	must(t, l.roll())
	l.planCleaning()
	must(t, l.cleanStep(0))
	d, name := d.Crash(crashtest.Everything), wal.SegmentName("d", 1)
	overwrite(t, d, name, bytes.Index(readFile(t, d, name), []byte("quiet/1.")), 0)
	checkLog(t, storeOf(t, open(t, "d", small(d)), "quiet"), 1)
}

// If a crash may have torn the last record, that record was never acknowledged. Open therefore
// drops the record, and does not mark the record's group as damaged.
func TestTornEntryIsNoDamage(t *testing.T) {
	d, last := written(t), wal.SegmentName("d", 3)
	must(t, d.Remove(filepath.Join("d", wal.MarkName)))
	overwrite(t, d, last, bytes.Index(readFile(t, d, last), []byte("b/3.")), 0, 0, 0)
	checkLog(t, storeOf(t, open(t, "d", small(d)), "b"), 2)
}

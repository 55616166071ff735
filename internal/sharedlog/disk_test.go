package sharedlog

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/testkit/crashtest"
	"github.com/hashicorp/raft/internal/wal"
)

func readFile(t testing.TB, d *crashtest.Disk, name string) []byte {
	f, err := d.Open(name)
	must(t, err)
	b, err := io.ReadAll(f)
	must(t, errors.Join(err, f.Close()))
	return b
}

func overwrite(t testing.TB, d *crashtest.Disk, name string, at int, b ...byte) {
	f, err := d.OpenReadWrite(name)
	must(t, err)
	must(t, errors.Join(errOf(f.WriteAt(b, int64(at))), f.Close()))
}

// written returns a disk that holds a closed log with three segments. The first segment contains
// only a vote.
func written(t testing.TB) *crashtest.Disk {
	d := crashtest.NewDisk()
	l := open(t, "d", small(d))
	a, b := storeOf(t, l, "a"), storeOf(t, l, "b")
	must(t, errors.Join(a.Set([]byte("k"), []byte("vote")), l.roll(), add(b, 10), l.roll(), add(b, 10), add(b, 10), l.Close()))
	return d
}

// Open refuses a log with a damaged byte, unless the byte is padding or within an entry. Open also
// refuses a log with a missing segment, or with a segment of another log.
func TestDamage(t *testing.T) {
	good, other := written(t), written(t)
	for number := range uint64(3) {
		name := wal.SegmentName("d", number+1)
		whole := readFile(t, good, name)
		for at, b := range whole {
			d := good.Crash(crashtest.Everything)
			overwrite(t, d, name, at, b^0x30)
			l, err := Open("d", small(d))
			if err == nil && b == 0 && !l.IsDamaged("b") {
				checkLog(t, storeOf(t, l, "b"), 3)
				continue
			}
			if err == nil {
				err = errOf(l.Store("b"))
			}
			wantErr(t, err, ErrCorrupt)
		}
		d := good.Crash(crashtest.Everything)
		overwrite(t, d, name, 0, readFile(t, other, name)...)
		wantErr(t, errOf(Open("d", small(d))), ErrCorrupt)
		must(t, d.Remove(name))
		wantErr(t, errOf(Open("d", small(d))), ErrCorrupt)
	}
	// The file that records the log's durable end is removed here. Open must still detect the
	// damage, because a later record proves that the damaged record was acknowledged.
	must(t, good.Remove(filepath.Join("d", wal.MarkName)))
	last := wal.SegmentName("d", 3)
	overwrite(t, good, last, bytes.Index(readFile(t, good, last), []byte("b/2.")), 0)
	wantErr(t, errOf(open(t, "d", small(good)).Store("b")), ErrDamaged)
}

// If the last record is lost after the process was killed, Open detects the loss. It makes no
// difference whether the record came from a group's write or from the cleaning of old segments.
func TestEndIsKnownAfterKill(t *testing.T) {
	d := crashtest.NewDisk()
	l := open(t, "d", small(d))
	must(t, add(storeOf(t, l, "quiet"), 100))
	busy := storeOf(t, l, "busy")
	for range 10 {
		churn(t, busy, 1)
		g := l.active()
		zeroed, missing := d.Crash(crashtest.Everything), d.Crash(crashtest.Everything)
		overwrite(t, zeroed, g.Name, int(g.End)-wal.HeadSize, make([]byte, wal.HeadSize)...)
		must(t, missing.Remove(g.Name))
		for _, damaged := range []*crashtest.Disk{zeroed, missing} {
			if err := errOf(Open("d", small(damaged))); !errors.Is(err, ErrCorrupt) || !strings.Contains(err.Error(), remedy) {
				t.Fatalf("opening without the end of %s: %v", g.Name, err)
			}
		}
	}
}

// An entry is damaged while the log is open. After cleaning has moved the entry to a new segment,
// reading the entry still fails, and other groups are unaffected.
func TestDamagedEntryIsMoved(t *testing.T) {
	d := crashtest.NewDisk()
	l := open(t, "d", small(d))
	s := storeOf(t, l, "quiet")
	must(t, add(s, 100))
	overwrite(t, d, l.active().Name, int(s.group.runs[0].frames[0].At), bytes.Repeat([]byte{0xff}, 20)...)
	wantErr(t, s.GetLog(1, new(raft.Log)), ErrCorrupt)
	churn(t, storeOf(t, l, "busy"), 10)
	must(t, l.Close())
	l = open(t, "d", small(d))
	wantErr(t, storeOf(t, l, "quiet").GetLog(1, new(raft.Log)), ErrCorrupt)
	checkLog(t, storeOf(t, l, "busy"), 40)
}

// On a full disk the log still stores votes and no-op entries. After compaction the log stores
// commands again. That must work even though every segment has live data, and even though the votes
// have used up their reserved disk space.
func TestFullDisk(t *testing.T) {
	for room := 20 << 10; room < 100<<10; room += 19001 {
		t.Run(fmt.Sprint(room), func(t *testing.T) {
			d := crashtest.NewDisk()
			d.Room = room
			var quietLast uint64
			for round := range 3 {
				l := open(t, "d", Options{FS: d, SegmentSize: 16 << 10})
				quiet, busy := storeOf(t, l, "quiet"), storeOf(t, l, "busy")
				var err error
				for err == nil {
					if err = add(quiet, 20); err == nil {
						quietLast++
						err = add(busy, 1000)
					}
				}
				wantErr(t, err, syscall.ENOSPC)
				l.waitIdle()
				taken := d.Room - 1 // another program takes the remaining space
				d.Room = 1
				quietLast++
				must(t, errors.Join(quiet.SetUint64([]byte("term"), 1), quiet.StoreLog(&raft.Log{Index: quietLast, Type: raft.LogNoop})))
				for n := 0; round == 1 && n < 200 && quiet.SetUint64([]byte("term"), 2) == nil; n++ {
				}
				must(t, compact(busy))
				must(t, add(busy, 100))
				checkLog(t, quiet, quietLast)
				must(t, l.Close())
				d.Room += taken
			}
		})
	}
}

// When a command does not fit on the disk, a vote in the same flush still succeeds, and so do
// later, smaller commands.
func TestCommandThatDoesNotFit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d := crashtest.NewDisk()
		d.Room = 60 << 10
		fsys := &quickFS{FS: d}
		l := open(t, "d", Options{FS: fsys, SegmentSize: 64 << 10})
		a, b, c := storeOf(t, l, "a"), storeOf(t, l, "b"), storeOf(t, l, "c")
		gate := fsys.hold()
		start(t, func() error { return add(a, 10) })
		start(t, func() error { wantErr(t, add(b, 30<<10), syscall.ENOSPC); return nil })
		voted := start(t, func() error { return c.SetUint64([]byte("term"), 1) })
		close(gate)
		voted()
		must(t, add(b, 6<<10))
	})
}

// The flusher does not wait for the logger. Writes get their results while the disk fills up and
// has space again, and Close waits until the lines are logged, in order.
func TestBlockedLoggerStopsNoWrite(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d := crashtest.NewDisk()
		// Each line blocks the logger until the test reads from the pipe.
		lines, output := io.Pipe()
		l := open(t, "d", Options{FS: d, SegmentSize: 16 << 10, Logger: hclog.New(&hclog.LoggerOptions{Output: output})})
		s := storeOf(t, l, "a")
		must(t, add(s, 10))
		l.waitIdle()
		d.SetRoom(1)
		wantErr(t, add(s, 100<<10), syscall.ENOSPC)
		d.SetRoom(1 << 20)
		must(t, add(s, 10))
		go func() { output.CloseWithError(l.Close()) }()
		text, err := io.ReadAll(lines)
		if _, later, _ := strings.Cut(string(text), "is full"); err != nil || !strings.Contains(later, "has space again") {
			t.Errorf("Close returned %v, and the logger got %q", err, text)
		}
	})
}

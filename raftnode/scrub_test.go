package raftnode

import (
	"bytes"
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"log/slog"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/testkit/need"
	"github.com/hashicorp/raft/internal/vfs"
	"github.com/hashicorp/raft/raftwal"
)

var (
	scrubPasses = flag.Int("scrub.passes", 20, "how many passes run beside changes of the files")
	scrubMiB    = flag.Int64("scrub.mib", 1024, "the size of the files in BenchmarkWritesBesideScrub")
)

func check(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// noise is a state machine whose snapshots have that many random bytes.
type noise int64

func (n noise) Apply(*raft.Log) any                 { return nil }
func (n noise) Snapshot() (raft.FSMSnapshot, error) { return n, nil }
func (n noise) Restore(r io.ReadCloser) error       { return r.Close() }
func (n noise) Release()                            {}

func (n noise) Persist(sink raft.SnapshotSink) error {
	if _, err := io.CopyN(sink, rand.NewChaCha8([32]byte{}), int64(n)); err != nil {
		return err
	}
	return sink.Close()
}

// scrubbed is the only server of a cluster, with its files in dir.
type scrubbed struct {
	*Node
	t           testing.TB
	dir         string
	interval    time.Duration
	segmentSize int64
	state       noise
	stores      Store
}

func (s *scrubbed) open() error {
	log, err := raftwal.New(raftwal.Options{Dir: filepath.Join(s.dir, "log"), SegmentSize: s.segmentSize})
	if err != nil {
		return err
	}
	snapshots, err := raft.NewFileSnapshotStore(s.dir, retainedSnapshots, io.Discard)
	check(s.t, err)
	conf := raft.DefaultConfig()
	conf.TrailingLogs, conf.SnapshotThreshold, conf.SnapshotInterval = 1, 1<<30, 24*time.Hour
	_, trans := raft.NewInmemTransport("a")
	s.stores = Store{Log: log, Snapshots: snapshots}
	node, err := Open(Config{ID: "a", Store: s.stores, Transport: trans, Raft: conf, ScrubInterval: s.interval, Logger: slog.New(slog.DiscardHandler)}, s.state)
	if s.Node = node; err == nil {
		s.t.Cleanup(func() { check(s.t, node.Shutdown(context.Background())) })
	}
	return err
}

// newScrubbed starts a server that has two snapshots and several files of log.
func newScrubbed(t testing.TB, interval time.Duration) *scrubbed {
	s := &scrubbed{t: t, dir: t.TempDir(), interval: interval, segmentSize: 32 << 10, state: vfs.UncachedPiece + 777}
	check(t, s.open())
	for _, command := range []string{"<first>", "<compacted>"} {
		s.write([]byte(command), 3)
		check(t, s.Snapshot().Error())
	}
	s.write([]byte("<live>"), 1)
	s.write(make([]byte, 10_000), 5)
	s.write([]byte("<last>"), 1)
	return s
}

func (s *scrubbed) write(command []byte, times int) {
	for range times {
		_, _, err := s.Propose(s.t.Context(), command)
		check(s.t, err)
	}
}

func (s *scrubbed) scrubber() *scrubber { return newScrubber(s.Raft, s.stores, hclog.NewNullLogger()) }

// file returns the i-th file that matches a pattern.
func (s *scrubbed) file(pattern string, i int) string {
	names, err := filepath.Glob(filepath.Join(s.dir, pattern))
	check(s.t, err)
	return names[i]
}

// expectDamage fails the test unless the server reports the named file, or nothing if that is "".
func (s *scrubbed) expectDamage(name string) {
	s.t.Helper()
	got := ""
	for _, p := range s.Status().Problems {
		if p.Condition == "file_damaged" {
			got = p.Error
		}
	}
	if !strings.Contains(got, name) || name == "" && got != "" {
		s.t.Errorf("the server reports the damage %q, want %q", got, name)
	}
}

// flip returns a function that flips a bit where a text first occurs in a file.
func flip(text string) func(name string) error {
	return func(name string) error {
		f, err := os.OpenFile(name, os.O_RDWR, 0)
		if err != nil {
			return err
		}
		data, reading := io.ReadAll(f)
		at := bytes.Index(data, []byte(text))
		_, err = f.WriteAt([]byte{data[at] ^ 1}, int64(at))
		return errors.Join(reading, err, f.Close())
	}
}

const segments, states, metas = "log/*.wal", "snapshots/*/state.bin", "snapshots/*/meta.json"

// Damage is reported within one interval exactly if the next start fails, and both name the file.
func TestScrubFindsWhatAStartWould(t *testing.T) {
	cut := func(name string) error { return os.Truncate(name, 100) }
	for _, tt := range []struct {
		about, files string
		which        int
		harm         func(string) error
		isFatal      bool
	}{
		{"header", segments, 0, flip("raftwal1"), true},
		{"old term", segments, 0, flip("CurrentTerm"), true},
		{"compacted entry", segments, 0, flip("<compacted>"), true},
		{"live entry", segments, 0, flip("<live>"), true},
		{"last entry", segments, 1, flip("<last>"), true},
		{"short segment", segments, 0, cut, true},
		{"state", states, 1, flip("x"), true},
		{"short state", states, 1, cut, true},
		{"missing state", states, 1, os.Remove, true},
		{"metadata", metas, 1, flip("Suffrage"), true},
		{"older state", states, 0, flip("x"), false},
		{"older metadata", metas, 0, flip("Suffrage"), false},
		{"mark", "log/closed", 0, flip("raftwal1"), false},
	} {
		t.Run(tt.about, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := newScrubbed(t, time.Minute)
				time.Sleep(time.Minute)
				s.expectDamage("")
				name := s.file(tt.files, tt.which)
				if check(t, tt.harm(name)); !tt.isFatal {
					name = ""
				}
				time.Sleep(time.Minute + time.Second)
				s.expectDamage(name)
				check(t, s.Shutdown(t.Context()))
				if err := s.open(); (err != nil) != tt.isFatal || !strings.Contains(fmt.Sprint(err), name) {
					t.Errorf("the start returns %v, and the damaged file is %q", err, name)
				}
			})
		})
	}
}

// Only a pass can find a flipped bit, and the store must learn of it.
func TestScrubTellsTheStoreOfDamage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newScrubbed(t, -1)
		scrubber, index := s.scrubber(), s.Status().SnapshotIndex
		for _, isDamaged := range []bool{true, false} {
			check(t, flip("")(s.file(states, 1)))
			_ = scrubber.scrubOnce(scrubber.throttledSource)
			if err := scrubber.snapshots.Damage(index); (err != nil) != isDamaged {
				t.Errorf("the store knows the damage %v, want some: %v", err, isDamaged)
			}
		}
	})
}

func TestMissingSnapshotIsReportedUnlessScrubsAreOff(t *testing.T) {
	for interval, want := range map[time.Duration]string{0: "is missing", -1: ""} {
		synctest.Test(t, func(t *testing.T) {
			s := &scrubbed{t: t, dir: t.TempDir(), interval: interval}
			check(t, s.open())
			s.write([]byte("x"), 1)
			check(t, s.Snapshot().Error())
			check(t, os.RemoveAll(s.file("snapshots/*", 0)))
			time.Sleep(time.Minute)
			s.expectDamage(want)
		})
	}
}

func TestDeletedSnapshotIsReportedUntilAStartWouldSucceed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newScrubbed(t, 0)
		expect := func(name string) {
			t.Helper()
			time.Sleep(25 * time.Second) // all steps fit into the pause before a replacement
			s.expectDamage(name)
		}
		expect("")
		state := s.file(states, 1)
		data, err := os.ReadFile(state)
		check(t, errors.Join(err, os.Remove(state)))
		expect(state)
		check(t, os.WriteFile(state, data, 0o600))
		expect("")

		check(t, os.RemoveAll(filepath.Dir(state)))
		expect("is missing")
		check(t, s.Snapshot().Error())
		expect("")
		check(t, s.Shutdown(t.Context()))
		check(t, s.open())
	})
}

// The server is idle, and its next check for a snapshot is a day away.
func TestLostSnapshotIsReplaced(t *testing.T) {
	removeParent := func(levels string) func(string) error {
		return func(name string) error { return os.RemoveAll(filepath.Join(name, levels)) }
	}
	for about, tt := range map[string]struct {
		files    string
		harm     func(string) error
		interval time.Duration
	}{
		"missing state":     {states, os.Remove, 0},
		"short state":       {states, func(name string) error { return os.Truncate(name, 100) }, 0},
		"flipped state":     {states, flip("x"), time.Minute},
		"missing metadata":  {metas, os.Remove, 0},
		"flipped metadata":  {metas, flip("Suffrage"), 0},
		"missing snapshot":  {states, removeParent(".."), 0},
		"missing directory": {states, removeParent("../.."), 0},
		"without scrubs":    {states, os.Remove, -1},
	} {
		t.Run(about, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := newScrubbed(t, tt.interval)
				check(t, s.Snapshot().Error()) // the replacement ends at the same entry
				check(t, tt.harm(s.file(tt.files, 1)))
				time.Sleep(5 * time.Minute)
				s.expectDamage("")
				check(t, s.Shutdown(t.Context()))
				check(t, s.open())
			})
		})
	}
}

func TestDamageThatReturnsCausesNoTightLoop(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, replaced := newScrubbed(t, 0), -1
		for range 10 * 60 {
			if names, _ := filepath.Glob(filepath.Join(s.dir, "snapshots", "*[0-9]")); len(names) > 0 {
				replaced++
				check(t, os.RemoveAll(filepath.Join(s.dir, "snapshots")))
			}
			time.Sleep(time.Second + time.Microsecond) // never at the instant of a snapshot
		}
		if replaced < 2 || replaced > 5 {
			t.Errorf("the snapshot was replaced %d times in ten minutes", replaced)
		}
	})
}

// Damage that a read has found is reported at once, and for as long as a start needs the file.
func TestScrubFollowsAFailedRead(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newScrubbed(t, 1e6*time.Hour)
		compactAndExpect := func(name string) {
			t.Helper()
			s.write([]byte("x"), 3)
			check(t, s.Snapshot().Error())
			time.Sleep(2 * minRetryPause)
			s.expectDamage(name)
		}
		name := s.file(segments, 1)
		check(t, flip("<last>")(name))
		_ = s.stores.Log.GetLog(s.LastIndex(), new(raft.Log))
		s.expectDamage(name)
		compactAndExpect(name)
		s.write(make([]byte, 10_000), 5)
		compactAndExpect("")

		list, err := s.stores.Snapshots.List()
		check(t, err)
		name = filepath.Join(s.dir, "snapshots", list[0].ID, "state.bin")
		check(t, flip("x")(name))
		_, _, _ = s.stores.Snapshots.Open(list[0].ID)
		time.Sleep(2 * time.Second)
		s.expectDamage(name)
		compactAndExpect("")
	})
}

// fixedSource makes a scrub use one source throughout.
func fixedSource(source vfs.Source) func(int) vfs.Source {
	return func(int) vfs.Source { return source }
}

func TestScrubJudgesErrorsOfReads(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newScrubbed(t, -1).scrubber()
		for _, suffix := range []string{".wal", ".json", ".bin"} {
			for i, step := range []struct {
				err       error
				times     int
				isDamaged bool
			}{{syscall.EMFILE, 9, false}, {syscall.EIO, 1, false}, {syscall.EIO, 9, true}, {syscall.EMFILE, 9, true}, {nil, 0, false}} {
				err := s.scrubOnce(fixedSource(func(name string) io.ReaderAt {
					if !strings.HasSuffix(name, suffix) || step.times == 0 {
						return s.throttledSource(0)(name)
					}
					step.times--
					return readerAtFunc(func([]byte, int64) (int, error) { return 0, step.err })
				}))
				if (s.knownDamage() != nil) != step.isDamaged {
					t.Errorf("%s, step %d: the pass returns %v, and the damage is %v", suffix, i, err, s.knownDamage())
				}
			}
		}
	})
}

// newOutrun starts a server whose snapshots take half a second to verify at the usual pace.
func newOutrun(t *testing.T) *scrubbed {
	s := &scrubbed{t: t, dir: t.TempDir(), interval: -1, state: 8 * vfs.UncachedPiece}
	check(t, s.open())
	s.write([]byte("<first>"), 1)
	s.replaceSnapshot()
	return s
}

// replaceSnapshot takes a snapshot, and returns the name of its state file.
func (s *scrubbed) replaceSnapshot() string {
	s.write([]byte("x"), 1)
	check(s.t, s.Snapshot().Error())
	list, err := s.stores.Snapshots.List()
	check(s.t, err)
	return filepath.Join(s.dir, "snapshots", list[0].ID, "state.bin")
}

// A scrub ends with a verdict on the log and on the snapshot that is in use by then.
func TestScrubOvertakesSnapshots(t *testing.T) {
	const life, most = 200 * time.Millisecond, 8
	for _, tt := range []struct {
		about                    string
		snapshots                int
		harmsSnapshots, harmsLog bool
	}{
		{"intact files", most, false, false},
		{"a damaged log", most, false, true},
		{"a disk that damages each snapshot", most, true, false},
		{"a damaged snapshot that stays", 1, true, false},
	} {
		t.Run(tt.about, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s, damaged := newOutrun(t), ""
				if tt.harmsLog {
					damaged = s.file(segments, 0)
					check(t, flip("<first>")(damaged))
				}
				scrub, ended, earlier := s.scrubber(), make(chan error, 1), errors.New("earlier damage")
				scrub.lastDamage.Store(&earlier)
				go func() { ended <- scrub.scrubOnce(scrub.throttledSource) }()
				taken := 0
				for time.Sleep(life); len(ended) == 0 && taken < tt.snapshots; time.Sleep(life) {
					name := s.replaceSnapshot()
					if taken++; tt.harmsSnapshots {
						damaged = name
						check(t, flip("x")(name))
					}
				}
				err := <-ended
				if (err == nil) != (damaged == "") || !strings.Contains(fmt.Sprint(err), damaged) || scrub.knownDamage() != err {
					t.Errorf("the pass returns %v and reports %v, but the damaged file is %q", err, scrub.knownDamage(), damaged)
				}
				if taken == most {
					t.Error("the pass has not ended while snapshots were taken")
				}
			})
		})
	}
}

// A scrub that is never fast enough ends too. It verifies the log, and says what it has left out.
func TestScrubGivesUpOnSnapshots(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newOutrun(t)
		var lines strings.Builder
		scrub, earlier, hasReadLog := s.scrubber(), errors.New("earlier damage"), false
		scrub.logger = hclog.New(&hclog.LoggerOptions{Output: &lines})
		scrub.lastDamage.Store(&earlier)
		err := scrub.scrubOnce(func(pauseHalvings int) vfs.Source {
			return func(name string) io.ReaderAt {
				if hasReadLog = hasReadLog || strings.HasSuffix(name, ".wal"); strings.HasSuffix(name, ".bin") {
					s.replaceSnapshot()
				}
				return scrub.throttledSource(pauseHalvings)(name)
			}
		})
		if err != errSnapshotReplaced || scrub.knownDamage() != earlier || !hasReadLog {
			t.Errorf("the pass returns %v and reports %v; it has read the log: %v", err, scrub.knownDamage(), hasReadLog)
		}
		if got := lines.String(); strings.Count(got, "\n") != 1 || !strings.Contains(got, "failed to verify") {
			t.Errorf("the pass logs %q, want one warning", got)
		}
	})
}

// passesBeside calls change again and again while the passes and the checks of names run.
func passesBeside(t *testing.T, s *scrubber, change func(i int)) {
	var passes atomic.Int64
	var running sync.WaitGroup
	defer running.Wait()
	isOver := func() bool { return passes.Load() >= int64(*scrubPasses) || t.Failed() }
	running.Go(func() {
		for ; !isOver(); passes.Add(1) {
			if err := s.scrubOnce(fixedSource(s.throttledSource(rand.N(8)))); err != nil && err != errSnapshotReplaced {
				t.Errorf("a false alarm: %v", err)
			}
		}
	})
	checks := 0
	running.Go(func() {
		for ; !isOver() || checks < *scrubPasses && !t.Failed(); checks++ {
			if err := s.log.CheckNames(); err != nil {
				t.Errorf("a false alarm: %v", err)
			}
			time.Sleep(time.Millisecond) // spinning would starve the changes
		}
	})
	changes := 0
	for ; !isOver(); changes++ {
		change(changes)
	}
	running.Wait()
	t.Logf("%d passes and %d checks of names beside %d changes", passes.Load(), checks, changes)
}

func TestScrubRaisesNoFalseAlarm(t *testing.T) {
	need.Slow(t)
	// Each function changes the directory of a stopped server, and returns the path for its start.
	for place, move := range map[string]func(t *testing.T, dir, other string) string{
		"the same directory": func(_ *testing.T, dir, _ string) string { return dir },
		"a moved directory": func(t *testing.T, dir, other string) string {
			check(t, os.Rename(dir, other))
			return other
		},
		"a directory that was moved by copying": func(t *testing.T, dir, other string) string {
			check(t, errors.Join(os.CopyFS(other, os.DirFS(dir)), os.RemoveAll(dir)))
			return other
		},
		"linked directories": func(t *testing.T, dir, other string) string {
			need.Symlink(t, dir, other)
			for _, name := range []string{"log", "snapshots"} {
				check(t, errors.Join(os.Rename(filepath.Join(dir, name), other+name), os.Symlink(other+name, filepath.Join(dir, name))))
			}
			return other
		},
	} {
		t.Run("writes, snapshots and restores in "+place, func(t *testing.T) {
			t.Parallel()
			s := newScrubbed(t, -1)
			check(t, s.Shutdown(t.Context()))
			s.dir = move(t, s.dir, filepath.Join(t.TempDir(), "other"))
			check(t, s.open())
			defer s.Shutdown(t.Context())
			s.write([]byte("x"), 1) // waits for the election
			passesBeside(t, s.scrubber(), func(i int) {
				if s.write(make([]byte, 1+rand.N(20_000)), 1+rand.N(12)); i%4 > 0 {
					check(t, s.Snapshot().Error())
					return
				}
				check(t, s.Restore(&raft.SnapshotMeta{Version: 1, Size: 5000}, bytes.NewReader(make([]byte, 5000)), 0))
			})
			s.expectDamage("")
		})
	}
	// The only server of a cluster never replaces the end of its log, so this log has no node.
	t.Run("truncations", func(t *testing.T) {
		log, err := raftwal.New(raftwal.Options{Dir: t.TempDir(), SegmentSize: 32 << 10})
		check(t, err)
		defer log.Close()
		s, next := newScrubbed(t, -1), uint64(100)
		s.stores.Log = log
		passesBeside(t, s.scrubber(), func(i int) {
			check(t, log.StoreLog(&raft.Log{Index: next, Term: 1, Data: make([]byte, rand.N(16_000))}))
			check(t, log.DeleteRange(1, next-10))
			if next++; i%7 == 6 {
				next -= 3
				check(t, log.DeleteRange(next, next+3))
			}
		})
	})
}

// BenchmarkWritesBesideScrub times writes in short rounds, and holds a scrub still in every other
// round. Half of the files are a snapshot, and half are log. It ends with the scrub, or 80 s after
// its start; MiB-read says how far the scrub got.
func BenchmarkWritesBesideScrub(b *testing.B) {
	const round = 250 * time.Millisecond
	deadline := time.Now().Add(80 * time.Second)
	s := &scrubbed{t: b, dir: b.TempDir(), interval: -1, state: noise(*scrubMiB << 19)}
	check(b, s.open())
	command := make([]byte, 128)
	s.write(command, 1)
	check(b, s.Snapshot().Error())
	s.write(bytes.Repeat([]byte{1}, 128<<10), int(*scrubMiB*4))

	var held sync.Mutex
	var read atomic.Int64
	scrub, ended := s.scrubber(), make(chan error, 1)
	source := scrub.throttledSource(0)
	go func() {
		ended <- scrub.scrubOnce(fixedSource(func(name string) io.ReaderAt {
			return readerAtFunc(func(p []byte, at int64) (int, error) {
				held.Lock()
				defer held.Unlock()
				read.Add(int64(len(p)))
				return source(name).ReadAt(p, at)
			})
		}))
	}()
	measure := func(times []time.Duration) []time.Duration {
		for end := time.Now().Add(round); time.Now().Before(end); {
			began := time.Now()
			s.write(command, 1)
			times = append(times, time.Since(began))
		}
		return times
	}
	var with, without []time.Duration
	for len(with) == 0 || len(ended) == 0 && time.Now().Before(deadline) {
		held.Lock()
		without = measure(without)
		held.Unlock()
		with = measure(with)
	}
	close(scrub.closeCalled)
	if err := <-ended; !errors.Is(err, raft.ErrRaftShutdown) {
		check(b, err)
	}
	p99 := func(times []time.Duration) float64 {
		slices.Sort(times)
		return times[len(times)*99/100].Seconds() * 1e6
	}
	b.ReportMetric(0, "ns/op")
	b.ReportMetric(p99(without), "p99-µs-without")
	b.ReportMetric(p99(with), "p99-µs-with")
	b.ReportMetric(p99(with)/p99(without), "p99-ratio")
	b.ReportMetric(float64(read.Load()>>20), "MiB-read")
}

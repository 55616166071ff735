package conformance

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"sync/atomic"
	"testing/iotest"

	"github.com/hashicorp/raft"
)

func SnapshotStoreSuite(open func(dir string) (raft.SnapshotStore, error), o *Options) Suite {
	return BindChecks(snapshotStoreChecks, func(p *Probe) *snapshotProbe {
		return &snapshotProbe{newOpenStore(p, open, o)}
	})
}

var snapshotStoreChecks = []Check[*snapshotProbe]{
	{
		"EmptyStore",
		"an empty store lists no snapshot, and Open fails for every ID",
		"NewRaft fails on a new server, or restores a snapshot that does not exist",
		func(s *snapshotProbe) {
			for range 2 {
				s.verifyList()
				for _, id := range []string{"1-1-1", "", "..", "no such"} {
					if meta, r, err := s.store.Open(id); err == nil {
						s.Errorf("Open(%q) of an empty store returns no error, but %v and %v", id, meta, r)
					}
				}
				s.reopen()
			}
		},
	},
	{
		"ContentAndMeta",
		"Open returns exactly the bytes written, and the ID, Index, Term, Configuration, ConfigurationIndex, Size and Version of the snapshot; List returns the same metadata; a reader may be closed unread, and the snapshot opened again",
		"a server restores a state or a configuration that differs from the snapshot's",
		func(s *snapshotProbe) {
			for i, size := range []int{0, 1, 4095, 4096, 4097, 100_000, 1 << 20} {
				snap := newSnapshotOf(uint64(10*i+3), uint64(i+2), size)
				s.write(snap)
				s.verifyOpen(snap)
				s.verifyNewest(snap)
				s.reopen()
				if _, r, err := s.store.Open(snap.id); err == nil {
					_ = r.Close() // a server ignores this error too
				}
				s.verifyOpen(snap)
				s.verifyNewest(snap)
			}
		},
	},
	{
		"Killed",
		"a snapshot whose sink was closed survives if the process is killed without closing the store",
		"a server that is killed has neither the snapshot nor the log entries that the snapshot replaced",
		func(s *snapshotProbe) {
			for i := range uint64(2) {
				snap := newSnapshotOf(3+i, 2, 50_000)
				s.write(snap)
				s.kill()
				s.verifyOpen(snap)
				s.verifyNewest(snap)
			}
		},
	},
	{
		"Order",
		"List returns the newest snapshot first: by term, then by index",
		"a server restores an older snapshot, which its compacted log no longer connects to",
		func(s *snapshotProbe) {
			// A restore raises the index to 16 digits, and a recovery the term.
			const restored, recovered = 1_800_000_000_000_001, 1_800_000_000_000_003
			for _, id := range [][2]uint64{
				{9, 2}, {10, 2}, {100, 2}, {50, 3}, {101, 3}, {102, 10}, {1000, 10}, {restored, 10}, {restored + 1, recovered},
			} {
				snap := newSnapshotOf(id[0], id[1], 100)
				s.write(snap)
				s.verifyNewest(snap)
				s.verifyOrder()
			}
			s.reopen()
			s.verifyOrder()
		},
	},
	{
		"TwoOfOneEntry",
		"two snapshots with the same index and term are separate, and have different IDs",
		"a snapshot that is being sent turns into another one halfway",
		func(s *snapshotProbe) {
			first, second := newSnapshotOf(5, 2, 100), newSnapshotOf(5, 2, 200)
			a, b := s.create(first), s.create(second)
			s.fill(a, first)
			s.finish(a, first)
			s.fill(b, second)
			s.finish(b, second)
			if first.id == second.id {
				s.Errorf("both snapshots have the ID %q", first.id)
			}
			s.verifyOpen(second)
			s.verifyOrder()
		},
	},
	{
		"Unfinished",
		"a snapshot becomes visible only when its sink is closed, even if the process ends first; until then the previous snapshot stays",
		"a server restores a partial state",
		func(s *snapshotProbe) {
			before, after := newSnapshotOf(5, 2, 100), newSnapshotOf(9, 2, 50_000)
			sink := s.create(after)
			// Close the sink's files, as the exit of a real process would.
			s.Cleanup(func() { _ = sink.Cancel() })
			s.verifyList()
			s.write(before)
			s.fill(sink, after)
			s.verifyList(before)
			if meta, _, err := s.store.Open(sink.ID()); err == nil {
				s.Errorf("Open of a snapshot that is not finished returns %+v", meta)
			}
			s.reopen()
			s.verifyList(before)
			s.verifyOpen(before)
		},
	},
	{
		"Cancel",
		"Cancel discards the whole snapshot; a second Cancel and ID are harmless then, and a Close after Cancel fails",
		"a failed snapshot is taken for a good one and the log is compacted: the entries are lost",
		func(s *snapshotProbe) {
			before, cancelled := newSnapshotOf(5, 2, 100), newSnapshotOf(9, 2, 50_000)
			s.write(before)
			sink := s.create(cancelled)
			s.fill(sink, cancelled)
			s.Must(sink.Cancel(), "Cancel")
			s.cancelEnded(sink)
			if err := sink.Close(); err == nil {
				s.Errorf("Close after Cancel returns nil, as if there were a snapshot")
			}
			for range 2 {
				s.verifyList(before)
				if _, _, err := s.store.Open(sink.ID()); err == nil {
					s.Errorf("Open of a cancelled snapshot returns no error")
				}
				s.reopen()
			}
			s.verifyOpen(before)
		},
	},
	{
		"CloseTwice",
		"a second Close does not fail the snapshot; Cancel and Write do nothing after Close",
		"raft closes the sink again after the FSM has, and would mistake a good snapshot for a failed one or discard it",
		func(s *snapshotProbe) {
			snap := newSnapshotOf(5, 2, 10_000)
			sink := s.create(snap)
			s.fill(sink, snap)
			s.finish(sink, snap)
			second := sink.Close()
			s.cancelEnded(sink)
			// A Write after Close may fail, but must not change the snapshot.
			_, _ = sink.Write([]byte("more"))
			s.verifyOpen(snap)
			s.reopen()
			s.verifyOpen(snap)
			s.verifyNewest(snap)
			// A server ignores some errors, such as an included sink's refusal of a repeated block.
			if second != nil {
				if s.recoverFrom(snap) != nil {
					s.Fatalf("a second Close: %v", second)
				}
				s.Tolerate()
			}
		},
	},
	{
		"Retention",
		"the newest snapshot is always retained, and every listed snapshot can be opened",
		"a server has compacted its log and has no snapshot to start from",
		func(s *snapshotProbe) {
			kept := map[uint64]*snapshotOf{}
			for i := range uint64(10) {
				snap := newSnapshotOf(i+1, 1+i/3, 1000+int(i))
				kept[snap.index] = snap
				s.write(snap)
				s.verifyNewest(snap)
				s.verifyOrder()
				for _, meta := range s.list() {
					s.verifyOpen(kept[meta.Index])
				}
			}
			s.reopen()
			s.verifyNewest(kept[10])
			s.verifyOpen(kept[10])
		},
	},
	{
		"SeveralSinks",
		"several snapshots may be written at once, another goroutine may close a sink, and the newest snapshot stays even if an older one is closed later",
		"a snapshot that a leader sends is mixed with one that this server takes, or is replaced by it",
		func(s *snapshotProbe) {
			a, b := newSnapshotOf(5, 2, 70_000), newSnapshotOf(9, 2, 90_000)
			sinkA, sinkB := s.create(a), s.create(b)
			for i := range 10 {
				s.writeTo(sinkA, a.data[i*7000:][:7000])
				s.writeTo(sinkB, b.data[i*9000:][:9000])
			}
			a.id, b.id = sinkA.ID(), sinkB.ID()
			s.finish(sinkA, a)
			s.verifyOpen(a)
			<-s.Spawn(func() { s.finish(sinkB, b) })
			s.verifyOpen(b)
			s.verifyNewest(b)
			slow, newer := newSnapshotOf(11, 2, 1000), newSnapshotOf(13, 2, 1000)
			sink := s.create(slow)
			s.fill(sink, slow)
			s.write(newer)
			_ = sink.Close() // a store may refuse an outdated snapshot
			s.verifyNewest(newer)
			s.verifyOpen(newer)
			newest := newSnapshotOf(15, 2, 1000)
			s.write(newest)
			s.tryWrite(newSnapshotOf(14, 2, 1000)) // its Create was slow
			s.verifyNewest(newest)
			s.verifyOpen(newest)
		},
	},
	{
		"CallersMemory",
		"the caller may modify the bytes, the configuration and the metadata once a call returns",
		"a snapshot changes after it was stored",
		func(s *snapshotProbe) {
			snap := newSnapshotOf(5, 2, 1000)
			config := snap.config.Clone()
			sink, err := s.store.Create(1, snap.index, snap.term, config, snap.configIndex, checkTransport())
			s.Must(err, "Create")
			config.Servers[0].ID = "changed"
			buf := bytes.Clone(snap.data)
			s.writeTo(sink, buf)
			clear(buf)
			snap.id = sink.ID()
			s.finish(sink, snap)
			meta := s.list()[0]
			meta.Index, meta.Configuration.Servers[0].ID = 99, "changed"
			s.verifyOpen(snap)
			s.verifyNewest(snap)
		},
	},
	{
		"ReaderOutlivesItsSnapshot",
		"an open snapshot stays intact while newer snapshots are stored",
		"a follower gets one half of one snapshot and the other of another, or the transfer fails again and again",
		func(s *snapshotProbe) {
			old := newSnapshotOf(1, 1, 300_000)
			s.write(old)
			_, r, err := s.store.Open(old.id)
			s.Must(err, "Open")
			head := make([]byte, 100)
			_, err = io.ReadFull(r, head)
			s.Must(err, "read")
			for i := range uint64(8) {
				s.write(newSnapshotOf(i+2, 1, 300_000))
			}
			tail, err := io.ReadAll(r)
			s.Must(err, "read of a snapshot that is not the newest any more")
			if !bytes.Equal(append(head, tail...), old.data) {
				s.Errorf("the bytes of an open snapshot have changed")
			}
			s.Must(r.Close(), "close the reader")
		},
	},
	{
		"ReadersBesideAWriter",
		"List and Open may be called while snapshots are written; they return only complete snapshots, including the newest",
		"a follower gets a torn snapshot",
		(*snapshotProbe).checkConcurrency,
	},
	{
		"Damage",
		"if a snapshot's bytes are changed or lost on disk, Open or the reader returns an error and never wrong bytes; older snapshots are unaffected",
		"one server's FSM is restored to a corrupt state",
		(*snapshotProbe).checkDamage,
	},
}

func (s *snapshotProbe) checkConcurrency() {
	const snapshots = 20
	var stored atomic.Uint64
	var stop atomic.Bool
	look := func() {
		least := stored.Load()
		metas, err := s.store.List()
		if err != nil {
			s.Errorf("List beside a writer: %v", err)
			return
		}
		if len(metas) == 0 {
			if least > 0 {
				s.Errorf("List beside a writer returns nothing, but %d snapshots are stored", least)
			}
			return
		}
		if metas[0].Index < least {
			s.Errorf("List beside a writer returns %d as the newest, but %d is stored", metas[0].Index, least)
		}
		_, r, err := s.store.Open(metas[0].ID)
		if err != nil {
			// The error is acceptable if a newer snapshot has replaced this one meanwhile.
			if now, listErr := s.store.List(); listErr == nil && len(now) > 0 && now[0].ID == metas[0].ID {
				s.Errorf("Open of the newest snapshot beside a writer: %v", err)
			}
			return
		}
		defer r.Close()
		want := newSnapshotOf(metas[0].Index, 1, 20_000).data
		if got, err := io.ReadAll(r); err != nil || !bytes.Equal(got, want) {
			s.Errorf("beside a writer: read %d bytes, error %v, which are not those of snapshot %d", len(got), err, metas[0].Index)
		}
	}
	var readers []<-chan struct{}
	for range 3 {
		readers = append(readers, s.Spawn(func() {
			for last := false; !last; { // one more pass after the writer has finished
				last = stop.Load() || s.Failed()
				look()
			}
		}))
	}
	defer func() {
		stop.Store(true)
		for _, done := range readers {
			<-done
		}
	}()
	for i := uint64(1); i <= snapshots && !s.Failed(); i++ {
		s.write(newSnapshotOf(i, 1, 20_000))
		stored.Store(i)
	}
}

func (s *snapshotProbe) checkDamage() {
	if s.volatile {
		s.Skipf("the store is in memory")
	}
	for i, damage := range []func([]byte) []byte{
		func(b []byte) []byte { b[len(b)/2] ^= 1; return b },
		func(b []byte) []byte { return b[:len(b)-1] },
		func(b []byte) []byte { return nil },
	} {
		before := newSnapshotOf(uint64(100*i+1), 1, 3000)
		snap := newSnapshotOf(uint64(100*i+2), 1, 20_000)
		s.write(before)
		s.write(snap)
		s.close()
		path, content := s.fileWith(snap.data)
		if path == "" {
			s.Skipf("no file contains exactly the bytes of a snapshot, so the check cannot damage one")
		}
		s.Must(os.WriteFile(path, damage(content), 0o600), "damage the snapshot")
		s.openNow()
		if err := s.read(snap); err == nil {
			s.Errorf("damage %d of %s: neither Open nor the reader returned an error", i+1, filepath.Base(path))
		}
		for _, meta := range s.list() {
			if meta.Index == before.index {
				s.verifyOpen(before)
			}
		}
	}
}

// fileWith searches the store's directory for a file whose content equals data. It returns the
// file's path and content, or "" if there is none.
func (s *snapshotProbe) fileWith(data []byte) (path string, content []byte) {
	err := filepath.WalkDir(s.Dir, func(name string, d fs.DirEntry, err error) error {
		if err != nil || !d.Type().IsRegular() {
			return err
		}
		b, err := os.ReadFile(name)
		if bytes.Equal(b, data) {
			path, content = name, b
		}
		return err
	})
	s.Must(err, "read the store's directory")
	return path, content
}

// snapshotProbe is the state of one running snapshot store check.
type snapshotProbe struct {
	*openStore[raft.SnapshotStore]
}

// snapshotOf is the content and metadata of a test snapshot, with the ID that the store assigned.
type snapshotOf struct {
	id          string
	index, term uint64
	config      raft.Configuration
	configIndex uint64
	data        []byte
}

// ConfigurationOf returns a configuration that is derived from index.
func ConfigurationOf(index uint64) raft.Configuration {
	return raft.Configuration{Servers: []raft.Server{
		{Suffrage: raft.Voter, ID: raft.ServerID(fmt.Sprint("a", index)), Address: "10.0.0.1:8300"},
		{Suffrage: raft.Nonvoter, ID: "b", Address: "10.0.0.2:8300"},
	}}
}

// newSnapshotOf generates the data and metadata of a test snapshot; equal parameters give equal
// content.
func newSnapshotOf(index, term uint64, size int) *snapshotOf {
	return &snapshotOf{
		index: index, term: term, configIndex: index / 2,
		config: ConfigurationOf(index),
		data:   Pattern(size, index),
	}
}

// checkTransport returns a transport for SnapshotStore.Create, which uses it to encode addresses.
func checkTransport() raft.Transport {
	_, trans := raft.NewInmemTransport("10.0.0.1:8300")
	return trans
}

// checkConfig returns the settings of a silent server.
func checkConfig(id raft.ServerID) *raft.Config {
	conf := raft.DefaultConfig()
	conf.LocalID, conf.LogOutput = id, io.Discard
	return conf
}

func (s *snapshotProbe) create(snap *snapshotOf) raft.SnapshotSink {
	sink, err := s.store.Create(1, snap.index, snap.term, snap.config.Clone(), snap.configIndex, checkTransport())
	s.Must(err, "Create")
	snap.id = sink.ID()
	return sink
}

// fill writes the data of a snapshot to sink in chunks of growing size.
func (s *snapshotProbe) fill(sink raft.SnapshotSink, snap *snapshotOf) {
	for rest, n := snap.data, 1; len(rest) > 0; n = 3*n + 1 {
		n = min(n, len(rest))
		s.writeTo(sink, rest[:n])
		rest = rest[n:]
	}
}

func (s *snapshotProbe) writeTo(sink raft.SnapshotSink, b []byte) {
	if n, err := sink.Write(b); n != len(b) || err != nil {
		s.Fatalf("Write of %d bytes returns %d, error %v", len(b), n, err)
	}
}

func (s *snapshotProbe) write(snap *snapshotOf) {
	sink := s.create(snap)
	s.fill(sink, snap)
	s.finish(sink, snap)
}

// tryWrite stores an outdated snapshot, which a store may refuse at any step.
func (s *snapshotProbe) tryWrite(snap *snapshotOf) {
	sink, err := s.store.Create(1, snap.index, snap.term, snap.config.Clone(), snap.configIndex, checkTransport())
	if err != nil {
		return
	}
	if _, err := sink.Write(snap.data); err != nil {
		_ = sink.Cancel()
		return
	}
	_ = sink.Close()
}

// finish closes a sink, and asks for its ID as a server does. A store may choose the ID only then.
func (s *snapshotProbe) finish(sink raft.SnapshotSink, snap *snapshotOf) {
	s.Must(sink.Close(), "Close")
	if id := sink.ID(); id != snap.id {
		s.Tolerate()
		if !slices.ContainsFunc(s.list(), func(meta *raft.SnapshotMeta) bool { return meta.ID == snap.id }) {
			snap.id = id
		}
	}
}

// cancelEnded cancels a sink that has ended. A server does so only if the snapshot has failed
// anyway, so the result does not matter.
func (s *snapshotProbe) cancelEnded(sink raft.SnapshotSink) {
	if sink.Cancel() != nil {
		s.Tolerate()
	}
}

// recoverFrom has the library itself take a snapshot, with a Persist that closes its sink. newest
// is the store's newest snapshot.
func (s *snapshotProbe) recoverFrom(newest *snapshotOf) error {
	store := raft.NewInmemStore()
	s.Must(store.SetUint64([]byte("CurrentTerm"), newest.term), "store a term")
	conf := checkConfig(newest.config.Servers[0].ID)
	return raft.RecoverCluster(conf, new(restoresAnything), store, store, s.store, checkTransport(), newest.config)
}

// restoresAnything is an FSM that accepts every snapshot unread.
type restoresAnything struct{ raft.MockFSM }

func (*restoresAnything) Restore(io.ReadCloser) error { return nil }

func (s *snapshotProbe) list() []*raft.SnapshotMeta {
	metas, err := s.store.List()
	s.Must(err, "List")
	return metas
}

// verifyList checks that exactly these snapshots are listed.
func (s *snapshotProbe) verifyList(want ...*snapshotOf) {
	var ids, wantIDs []string
	for _, meta := range s.list() {
		ids = append(ids, meta.ID)
	}
	for _, snap := range want {
		wantIDs = append(wantIDs, snap.id)
	}
	if !slices.Equal(ids, wantIDs) {
		s.Errorf("List returns the snapshots %q, want %q", ids, wantIDs)
	}
}

// verifyNewest checks that the store lists the given snapshot first, as its latest, with the right
// metadata.
func (s *snapshotProbe) verifyNewest(want *snapshotOf) {
	metas := s.list()
	if len(metas) == 0 {
		s.Errorf("List returns nothing, but snapshot %s is stored", want.id)
		return
	}
	s.verifyMeta("List", metas[0], want)
}

// verifyOrder checks that the store lists its snapshots newest first, each only once.
func (s *snapshotProbe) verifyOrder() {
	metas := s.list()
	seen := map[string]bool{}
	for i, meta := range metas {
		if seen[meta.ID] {
			s.Errorf("List returns snapshot %s twice", meta.ID)
		}
		seen[meta.ID] = true
		if i == 0 {
			continue
		}
		newer := metas[i-1]
		if c := cmp.Or(cmp.Compare(newer.Term, meta.Term), cmp.Compare(newer.Index, meta.Index)); c < 0 {
			s.Errorf("List returns index %d of term %d before %d of %d", newer.Index, newer.Term, meta.Index, meta.Term)
		}
	}
}

func (s *snapshotProbe) verifyMeta(call string, got *raft.SnapshotMeta, snap *snapshotOf) {
	want := &raft.SnapshotMeta{
		Version: 1, ID: snap.id, Index: snap.index, Term: snap.term, Peers: got.Peers,
		Configuration: snap.config, ConfigurationIndex: snap.configIndex, Size: int64(len(snap.data)),
	}
	if !reflect.DeepEqual(got, want) {
		s.Errorf("%s returns the metadata %+v, want %+v", call, got, want)
	}
}

// verifyOpen checks that a snapshot reads back unchanged.
func (s *snapshotProbe) verifyOpen(snap *snapshotOf) {
	if err := s.read(snap); err != nil {
		s.Errorf("snapshot %s: %v", snap.id, err)
	}
}

// read loads a snapshot from the store, and fails the check if its bytes or metadata differ from
// those written. It returns the error if the snapshot cannot be opened or read.
func (s *snapshotProbe) read(snap *snapshotOf) error {
	meta, r, err := s.store.Open(snap.id)
	if err != nil {
		return fmt.Errorf("can't be opened: %w", err)
	}
	got, err := io.ReadAll(iotest.HalfReader(r))
	if err != nil {
		return errors.Join(fmt.Errorf("can't be read: %w", err), r.Close())
	}
	s.Must(r.Close(), "close the reader")
	s.verifyMeta("Open", meta, snap)
	if !bytes.Equal(got, snap.data) {
		s.Errorf("snapshot %s has %d other bytes than the %d that were written", snap.id, len(got), len(snap.data))
	}
	return nil
}

package raft

import (
	"bytes"
	"errors"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/iotest"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft/internal/storage/snapdir"
	"github.com/hashicorp/raft/internal/testkit/crashtest"
)

// A snapshot's data reads back unchanged, whatever the sizes of the writes.
func TestStateWriter(t *testing.T) {
	for _, size := range []int{0, 1, 63, 64, 65, 128, 64 * stateBuffers, 64*stateBuffers + 1, 5000} {
		for _, piece := range []int{1, 7, 64, 1000, 5000} {
			s, err := openFileSnapshotStore(crashtest.NewDisk(), "/data/node", 1, hclog.NewNullLogger())
			must(t, err)
			s.files.Buffer, s.files.Flush = 64, 200
			want := goldenPattern(size)
			_, rc, err := s.Open(putState(t, s, 1, want, piece))
			must(t, err)
			got, err := io.ReadAll(rc)
			must(t, errors.Join(err, rc.Close()))
			if !bytes.Equal(got, want) {
				t.Errorf("%d bytes in pieces of %d: read back %d bytes that differ", size, piece, len(got))
			}
		}
	}
}

// putState writes a snapshot in writes of the given size.
func putState(t *testing.T, s SnapshotStore, index uint64, state []byte, piece int) (id string) {
	t.Helper()
	sink, err := s.Create(1, index, 1, oneVoter, 1, addrTransport{})
	must(t, err)
	for len(state) > 0 {
		n := min(piece, len(state))
		if m, err := sink.Write(state[:n]); m != n || err != nil {
			t.Fatal(m, err)
		}
		state = state[n:]
	}
	must(t, sink.Close())
	return sink.ID()
}

// copyState appends all of a reader's data to the data already in the sink, whatever the sizes of
// the reads.
func TestSinkReadFrom(t *testing.T) {
	for name, source := range map[string]func(io.Reader) io.Reader{
		"at once":          func(r io.Reader) io.Reader { return r },
		"byte by byte":     iotest.OneByteReader,
		"by halves":        iotest.HalfReader,
		"end with the end": iotest.DataErrReader,
	} {
		for _, size := range []int{0, 1, 63, 64, 65, 128, 64 * stateBuffers, 64*stateBuffers + 1, 5000} {
			for _, before := range []int{0, 1, 64} {
				s, err := openFileSnapshotStore(crashtest.NewDisk(), "/data/node", 1, hclog.NewNullLogger())
				must(t, err)
				s.files.Buffer, s.files.Flush = 64, 200
				want := goldenPattern(before + size)
				sink, err := s.Create(1, 1, 1, oneVoter, 1, addrTransport{})
				must(t, err)
				_, err = sink.Write(want[:before])
				must(t, err)
				n, err := copyState(sink, source(bytes.NewReader(want[before:])))
				if n != int64(size) || err != nil {
					t.Errorf("%s, %d bytes after %d: copyState returned %d, %v", name, size, before, n, err)
				}
				must(t, sink.Close())
				meta, rc, err := s.Open(sink.ID())
				must(t, err)
				got, err := io.ReadAll(rc)
				must(t, errors.Join(err, rc.Close()))
				if !bytes.Equal(got, want) || meta.Size != int64(len(want)) {
					t.Errorf("%s, %d bytes after %d: read back %d bytes that differ, with metadata %+v", name, size, before, len(got), meta)
				}
			}
		}
	}
}

// If the reader fails, copyState returns the error and the number of bytes copied so far. If the
// sink is cancelled, copyState reads nothing.
func TestSinkReadFromFails(t *testing.T) {
	s, err := openFileSnapshotStore(crashtest.NewDisk(), "/data/node", 1, hclog.NewNullLogger())
	must(t, err)
	s.files.Buffer = 64
	sink, err := s.Create(1, 1, 1, oneVoter, 1, addrTransport{})
	must(t, err)
	source := io.MultiReader(bytes.NewReader(make([]byte, 1000)), iotest.ErrReader(errInjected), zeros{})
	if n, err := copyState(sink, source); n != 1000 || err != errInjected {
		t.Errorf("copyState returned %d, %v; want 1000 and the injected error", n, err)
	}
	must(t, sink.Cancel())
	if n, err := copyState(sink, zeros{}); n != 0 || err != errSinkEnded {
		t.Errorf("copyState into a cancelled sink returned %d, %v; want 0 and errSinkEnded", n, err)
	}
}

// streamSizes lists snapshot sizes at the boundaries of a stream's buffer.
var streamSizes = []int{0, 1, streamHold - 1, streamHold, streamHold + 1, 2 * streamHold, 2*streamHold + 1, 5*streamHold + 7}

// streamReads lists read sizes at the boundaries of a stream's buffer.
var streamReads = []int{1 << 10, streamHold - 1, streamHold, 3 * streamHold, 1 << 20}

// readBy reads all of r, using reads of the given size.
func readBy(r io.Reader, size int) (got []byte, err error) {
	for buf := make([]byte, size); err == nil; {
		var n int
		n, err = r.Read(buf)
		got = append(got, buf[:n]...)
	}
	if err == io.EOF {
		err = nil
	}
	return got, err
}

func TestStateStream(t *testing.T) {
	for _, size := range streamSizes {
		s := openSnapshots(t, t.TempDir(), 1)
		want := goldenPattern(size)
		id := putState(t, s, 1, want, 1<<20)
		for _, read := range streamReads {
			meta, rc, err := openStream(s, id)
			must(t, err)
			got, err := readBy(rc, read)
			if err != nil || !bytes.Equal(got, want) || meta.Size != int64(size) {
				t.Errorf("%d bytes in reads of %d: got %d bytes, error %v, metadata %+v", size, read, len(got), err, meta)
			}
			if n, err := rc.Read(make([]byte, 1)); n != 0 || err != io.EOF {
				t.Errorf("%d bytes in reads of %d: a read at the end returned %d, %v; want io.EOF", size, read, n, err)
			}
			must(t, snapdir.Verify(rc))
			must(t, rc.Close())
		}
	}
}

// A snapshot stream can go back to any offset that it has read, and still verifies the checksum at
// the end.
func TestStateStreamGoesBack(t *testing.T) {
	const size = checkpointInterval + 5*streamHold
	fs := crashtest.NewDisk()
	s, err := openFileSnapshotStore(fs, "/data/node", 1, hclog.NewNullLogger())
	must(t, err)
	want := goldenPattern(size)
	id := putState(t, s, 1, want, 1<<20)
	_, rc, err := openStream(s, id)
	must(t, err)
	defer rc.Close()
	stream := rc.(*snapdir.Stream)
	if stream.GoBack(1) == nil {
		t.Error("GoBack accepted an offset that has not been read")
	}
	_, err = io.CopyN(io.Discard, stream, checkpointInterval+streamHold+1)
	must(t, err)
	for _, read := range []int{streamHold - 1, 3 * streamHold} {
		for _, to := range []int64{checkpointInterval + streamHold + 1, checkpointInterval, checkpointInterval - 1, 1} {
			must(t, stream.GoBack(to))
			got, err := readBy(stream, read)
			if err != nil || !bytes.Equal(got, want[to:]) {
				t.Errorf("from offset %d in reads of %d: got %d wrong bytes, error %v", to, read, len(got), err)
			}
		}
	}
	must(t, stream.GoBack(size))
	if got, err := readBy(stream, 1); err != nil || len(got) > 0 {
		t.Errorf("reading from the end gave %d bytes and error %v, want neither", len(got), err)
	}
	fs.Damage(filepath.Join(s.files.Dir, id, stateName))
	must(t, stream.GoBack(1))
	if _, err := readBy(stream, 1<<20); err == nil {
		t.Error("damage was not found after going back")
	}
	if stream.GoBack(0) == nil {
		t.Error("GoBack succeeded on a damaged snapshot")
	}
}

// Reading a damaged snapshot fails before its last bytes are returned, whatever the sizes of the
// reads. The next attempt to open that snapshot fails immediately.
func TestStateStreamDamaged(t *testing.T) {
	for name, damage := range map[string]func(state []byte) []byte{
		"first byte": func(b []byte) []byte { b[0]++; return b },
		"last byte":  func(b []byte) []byte { b[len(b)-1]++; return b },
		"shorter":    func(b []byte) []byte { return b[:len(b)-1] },
		"longer":     func(b []byte) []byte { return append(b, 0) },
		"empty":      func(b []byte) []byte { return nil },
	} {
		for _, size := range streamSizes[1:] {
			for _, read := range streamReads {
				disk := crashtest.NewDisk()
				s, err := openFileSnapshotStore(disk, "/data/node", 2, hclog.NewNullLogger())
				must(t, err)
				older := putState(t, s, 1, nil, 1)
				id := putState(t, s, 2, goldenPattern(size), 1<<20)
				f, err := disk.Create(filepath.Join(s.files.Dir, id, stateName))
				must(t, err)
				_, err = f.Write(damage(goldenPattern(size)))
				must(t, errors.Join(err, f.Close()))
				_, rc, err := openStream(s, id)
				must(t, err)
				got, err := readBy(rc, read)
				if err == nil || !strings.Contains(err.Error(), "CRC mismatch") {
					t.Errorf("damage %q, size %d, reads of %d: got error %v, want a CRC mismatch", name, size, read, err)
				}
				if held := size - len(got); held < min(size, streamHold) {
					t.Errorf("damage %q, size %d, reads of %d: only %d bytes were held back", name, size, read, held)
				}
				if _, again := rc.Read(make([]byte, 1)); again != err {
					t.Errorf("damage %q, size %d, reads of %d: the error changed from %v to %v", name, size, read, err, again)
				}
				must(t, rc.Close())
				if _, _, err := openStream(s, id); err == nil {
					t.Errorf("damage %q, size %d, reads of %d: the snapshot could be opened again", name, size, read)
				}
				meta, rc, err := openNewest(s, func() uint64 { return 2 }, oneTerm(2), hclog.NewNullLogger())
				must(t, err)
				must(t, rc.Close())
				if meta.ID != older {
					t.Errorf("damage %q, size %d, reads of %d: openNewest chose %s, want the older snapshot", name, size, read, meta.ID)
				}
			}
		}
	}
}

// A snapshot that failed with a read error can be opened again once the error has gone.
func TestStateStreamReadFails(t *testing.T) {
	fs := crashtest.NewDisk()
	s, err := openFileSnapshotStore(fs, "/data/node", 2, hclog.NewNullLogger())
	must(t, err)
	id, err := putSnapshot(s, 1)
	must(t, err)
	fs.Before = func(op, path string) error {
		if op == "read" && filepath.Base(path) == stateName {
			return errInjected
		}
		return nil
	}
	_, rc, err := openStream(s, id)
	must(t, err)
	if got, err := io.ReadAll(rc); len(got) > 0 || !errors.Is(err, errInjected) {
		t.Errorf("read %d bytes with error %v, want only the injected error", len(got), err)
	}
	must(t, rc.Close())
	if _, _, err := openStream(s, id); !errors.Is(err, errInjected) {
		t.Errorf("opening an unreadable snapshot returned %v, want the injected error", err)
	}
	fs.Before = func(op, path string) error { return nil }
	_, rc, err = openStream(s, id)
	must(t, err)
	got, err := io.ReadAll(rc)
	must(t, errors.Join(err, rc.Close()))
	if !bytes.Equal(got, snapshotContent(1)) || fs.OpenFiles() != 0 {
		t.Errorf("read %d bytes, %d files open", len(got), fs.OpenFiles())
	}
}

// encrypted stands for a user's store that embeds FileSnapshotStore and overrides Open.
type encrypted struct{ *FileSnapshotStore }

func (encrypted) Open(string) (*SnapshotMeta, io.ReadCloser, error) { return nil, nil, errInjected }

func TestStateStreamIsNotForOtherStores(t *testing.T) {
	s := openSnapshots(t, t.TempDir(), 1)
	id := putState(t, s, 1, nil, 1)
	if _, _, err := openStream(encrypted{s}, id); !errors.Is(err, errInjected) {
		t.Errorf("the store's own Open was not called: %v", err)
	}
}

// A restore from a damaged snapshot fails even if the FSM does not read as far as the damage.
func TestRestoreVerifiesWhatTheFSMLeaves(t *testing.T) {
	s := openSnapshots(t, t.TempDir(), 1)
	id := putState(t, s, 7, goldenPattern(5*streamHold), 1<<20)
	runner := newFSMRunner(restorer(func(rc io.ReadCloser) error {
		_, err := io.ReadFull(rc, make([]byte, 10))
		return errors.Join(err, rc.Close())
	}), nil, s)
	runner.logger = hclog.NewNullLogger()
	job := &restoreJob{snapshot: id, id: entryID{7, 1}}
	must(t, runner.restore(job))

	damaged := goldenPattern(5 * streamHold)
	damaged[4*streamHold]++
	must(t, os.WriteFile(filepath.Join(s.files.Dir, id, stateName), damaged, 0o600))
	runner.last = entryID{}
	if err := runner.restore(job); err == nil || !strings.Contains(err.Error(), "CRC mismatch") || runner.last != (entryID{}) {
		t.Errorf("a damaged snapshot was restored: %v, applied %v", err, runner.last)
	}
}

// An FSM that keeps its state on disk never sees a damaged snapshot.
func TestDurableFSMIsGivenWholeSnapshots(t *testing.T) {
	s := openSnapshots(t, t.TempDir(), 1)
	id := putState(t, s, 7, goldenPattern(5*streamHold), 1<<20)
	damaged := goldenPattern(5 * streamHold)
	damaged[4*streamHold]++
	must(t, os.WriteFile(filepath.Join(s.files.Dir, id, stateName), damaged, 0o600))
	fsm := new(diskFSM)
	runner := newFSMRunner(fsm, nil, s)
	runner.logger, runner.durable = hclog.NewNullLogger(), fsm
	if err := runner.restore(&restoreJob{snapshot: id, id: entryID{7, 1}}); err == nil || len(fsm.restored) > 0 {
		t.Errorf("the restore returned %v and the FSM was given %v; want an error and no call of the FSM", err, fsm.restored)
	}
}

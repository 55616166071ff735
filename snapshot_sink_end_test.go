package raft

import (
	"bufio"
	"bytes"
	"errors"
	"fmt"
	"io"
	"strings"
	"testing"
)

// scriptedSink is a wrapper whose Close makes the given calls of its sink.
type scriptedSink struct {
	SnapshotSink
	close func(write, close func() error) error
}

func (s scriptedSink) Close() error {
	write := func() error {
		_, err := io.WriteString(s.SnapshotSink, "last block")
		return err
	}
	return s.close(write, s.SnapshotSink.Close)
}

func TestWrapperWritesAtEachClose(t *testing.T) {
	type call = func() error
	closeOnce := func() func(write, close call) error {
		isClosed := false
		return func(write, close call) error {
			if !isClosed {
				isClosed = true
				_ = close()
			}
			return write()
		}
	}
	stateless := func(f func(write, close call) error) func() func(write, close call) error {
		return func() func(write, close call) error { return f }
	}
	for name, tt := range map[string]struct {
		wrapper func() func(write, close call) error
		want    string // the result if Persist closes the sink never, once and twice
	}{
		"writes, then closes": {stateless(func(write, close call) error { return errors.Join(write(), close()) }), "ok ok ok"},
		// After two calls this wrapper can't be told from one that closes once, then writes.
		"writes, then closes unless that fails": {stateless(func(write, close call) error {
			if err := write(); err != nil {
				return fmt.Errorf("encrypt: %w", err)
			}
			return close()
		}), "ok ok fails"},
		"writes, then closes, and fails too": {stateless(func(write, close call) error { return errors.Join(write(), close(), errInjected) }), "fails fails fails"},
		"closes, then writes":                {stateless(func(write, close call) error { return errors.Join(close(), write()) }), "fails fails fails"},
		"closes once, then writes":           {closeOnce, "fails fails fails"},
		"writes before and after it closes":  {stateless(func(write, close call) error { return errors.Join(write(), close(), write()) }), "fails fails fails"},
	} {
		for _, snaps := range []SnapshotStore{openSnapshots(t, t.TempDir(), 1), NewInmemSnapshotStore()} {
			var got []string
			for closes := range 3 {
				inner, err := createSnapshot(snaps, entryID{uint64(closes + 1), 1}, configEntry{}, addrTransport{})
				must(t, err)
				sink := scriptedSink{inner, tt.wrapper()}
				for range closes {
					_ = sink.Close() // Persist may drop the error
				}
				got = append(got, map[bool]string{true: "ok", false: "fails"}[closeAfterPersist(sink) == nil])
			}
			if got := strings.Join(got, " "); got != tt.want {
				t.Errorf("a wrapper of a %T that %s: %s, want %s", snaps, name, got, tt.want)
			}
		}
	}
}

// bufferedSink is a wrapper that flushes its buffer, and then closes its sink.
type bufferedSink struct {
	SnapshotSink
	buffer io.Writer
	flush  func() error
}

func (s bufferedSink) Write(b []byte) (int, error) { return s.buffer.Write(b) }
func (s bufferedSink) Close() error                { return errors.Join(s.flush(), s.SnapshotSink.Close()) }

// Persist closes its sink before a deferred Close of its compressor writes the last bytes.
func TestLateWriteOfPersistFailsTheSnapshot(t *testing.T) {
	for name, tt := range map[string]struct {
		wrap        func(SnapshotSink) SnapshotSink
		closesAgain bool
	}{
		"bufio": {wrap: func(sink SnapshotSink) SnapshotSink {
			buffer := bufio.NewWriter(sink)
			return bufferedSink{sink, buffer, buffer.Flush}
		}},
		"a buffer that retries": {wrap: func(sink SnapshotSink) SnapshotSink {
			buffer := new(bytes.Buffer)
			return bufferedSink{sink, buffer, func() error {
				_, err := buffer.WriteTo(sink)
				return err
			}}
		}},
		"a block at each Close": {writesLastBlock, true},
	} {
		inner, err := createSnapshot(NewInmemSnapshotStore(), entryID{1, 1}, configEntry{}, addrTransport{})
		must(t, err)
		sink := tt.wrap(inner)
		must(t, sink.Close())
		_, _ = io.WriteString(sink, "checksum") // Persist drops the errors
		if tt.closesAgain {
			_ = sink.Close()
		}
		if err := closeAfterPersist(sink); !errors.Is(err, errSinkEnded) {
			t.Errorf("%s: closing the sink returns %v", name, err)
		}
	}
}

// The sink has ended without a snapshot, and the wrapper reports only the refused write.
func TestRepeatedBlockHidesNoFailure(t *testing.T) {
	for name, end := range map[string]func(*sinkEnd) error{
		"cancelled":       func(e *sinkEnd) error { return e.cancel(func() error { return nil }) },
		"failed to close": func(e *sinkEnd) error { return e.close(func() error { return errInjected }) },
	} {
		inner := new(InmemSnapshotSink)
		_ = end(&inner.end)
		if closeAfterPersist(scriptedSink{inner, func(write, _ func() error) error { return write() }}) == nil {
			t.Errorf("a sink that was %s passes for closed", name)
		}
	}
}

// blockStore wraps its sinks in writers that write their last block at each Close.
type blockStore struct{ SnapshotStore }

func (s blockStore) Create(v SnapshotVersion, index, term uint64, c Configuration, at uint64, trans Transport) (SnapshotSink, error) {
	sink, err := s.SnapshotStore.Create(v, index, term, c, at, trans)
	return writesLastBlock(sink), err
}

func writesLastBlock(sink SnapshotSink) SnapshotSink {
	return scriptedSink{sink, func(write, close func() error) error { return errors.Join(write(), close()) }}
}

func TestRecoveryAndSnapshotsOutlastARepeatedBlock(t *testing.T) {
	withOddServer(t, "in memory", storeHabits{}, func(t *testing.T, s *oddServer) {
		snaps, alone := blockStore{NewInmemSnapshotStore()}, Configuration{Servers: oddMembers.Servers[1:]}
		_, trans := NewInmemTransport("f")
		must(t, RecoverCluster(s.conf, s, s, s, snaps, trans, alone))
		r, err := NewRaft(s.conf, s, s, s, snaps, trans)
		must(t, err)
		defer func() { must(t, r.Shutdown().Error()) }()
		<-r.LeaderCh()
		must(t, r.Barrier(0).Error())
		must(t, r.Snapshot().Error())
	})
}

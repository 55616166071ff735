package sim

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"reflect"

	"github.com/hashicorp/raft"
)

// OwnEntry returns a deep copy of an entry. An FSM may modify and retain the copy, just as it may
// with the entries that a real server passes to it.
func OwnEntry(e *raft.Log) *raft.Log {
	own := *e
	own.Data, own.Extensions = bytes.Clone(e.Data), bytes.Clone(e.Extensions)
	return &own
}

// ApplyTo passes a copy of a log entry to fsm, through the method that a server would use, and
// returns the response.
func ApplyTo(fsm raft.FSM, e *raft.Log) any {
	e = OwnEntry(e)
	batching, ok := fsm.(raft.BatchingFSM)
	if store, isStore := fsm.(raft.ConfigurationStore); !ok && isStore && e.Type == raft.LogConfiguration {
		store.StoreConfiguration(e.Index, raft.DecodeConfiguration(e.Data))
		return nil
	}
	if !ok {
		return fsm.Apply(e)
	}
	if responses := batching.ApplyBatch([]*raft.Log{e}); len(responses) == 1 {
		return responses[0]
	}
	return nil
}

// CloseFSM closes an FSM that is an io.Closer, as a service does when it stops.
func CloseFSM(fsm raft.FSM) error {
	if c, ok := fsm.(io.Closer); ok {
		return c.Close()
	}
	return nil
}

// SameResult compares errors by their text, and other values with [reflect.DeepEqual].
func SameResult(a, b any) bool {
	errA, ok1 := a.(error)
	errB, ok2 := b.(error)
	if ok1 && ok2 {
		return errA.Error() == errB.Error()
	}
	return reflect.DeepEqual(a, b)
}

// SameSnapshots reports whether two FSMs produce byte-identical snapshots. It returns false if
// either snapshot fails. Simulations use it when the option SameState is not set.
func SameSnapshots(a, b raft.FSM) bool {
	x, err := StateOf(a)
	y, err2 := StateOf(b)
	return errors.Join(err, err2) == nil && bytes.Equal(x, y)
}

// StatesApart describes how the state of a server's FSM differs from the state of an FSM that has
// replayed the log.
func StatesApart(fsm, replayed raft.FSM) string {
	x, err := StateOf(fsm)
	y, err2 := StateOf(replayed)
	if err = errors.Join(err, err2); err != nil {
		return err.Error()
	}
	server, replay := Apart(x, y)
	return fmt.Sprintf("%s, a replay of the log gives %s", server, replay)
}

// StateOf returns the bytes of a snapshot of fsm, which must not be in concurrent use.
func StateOf(fsm raft.FSM) ([]byte, error) {
	snapshot, err := fsm.Snapshot()
	if err != nil {
		return nil, err
	}
	defer snapshot.Release()
	var sink StateSink
	err = snapshot.Persist(&sink)
	return sink.Bytes(), err
}

// StateSink keeps a snapshot in memory.
type StateSink struct{ bytes.Buffer }

func (*StateSink) Close() error  { return nil }
func (*StateSink) Cancel() error { return nil }
func (*StateSink) ID() string    { return "state" }

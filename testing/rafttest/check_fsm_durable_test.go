package rafttest

import (
	"encoding/json"
	"errors"
	"io"
	"os"
	"path/filepath"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/testkit/need"
	"github.com/hashicorp/raft/testing/internal/conformance"
)

// fileFSM is a DurableFSM that stores the state of a tableFSM in a file. The field fault names a
// bug to plant. Apart from that bug, the FSM is correct.
type fileFSM struct {
	tableFSM
	file  string
	fault string

	mu   sync.Mutex
	last entryPosition
}

// fileState is the content of a fileFSM's file.
type fileState struct {
	Table map[string]string
	Last  entryPosition
}

// openFile opens the state in a directory, or an empty one.
func openFile(dir, fault string) (*fileFSM, error) {
	f := &fileFSM{file: filepath.Join(dir, "state"), fault: fault}
	newTable(&f.tableFSM)
	b, err := os.ReadFile(f.file)
	if errors.Is(err, os.ErrNotExist) {
		return f, nil
	}
	var s fileState
	if err == nil {
		err = json.Unmarshal(b, &s)
	}
	f.table, f.last = s.Table, s.Last
	return f, err
}

// newFile returns a fileFSM that keeps its state only in memory. It is for the checks that do not
// kill and restart a process.
func newFile(fault string) raft.FSM {
	f := &fileFSM{fault: fault}
	newTable(&f.tableFSM)
	return f
}

// write saves the current state to the file, together with the given index and term of the last
// applied entry.
func (f *fileFSM) write(last entryPosition) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.last = last
	if f.file == "" {
		return
	}
	f.tableFSM.mu.Lock()
	b, _ := json.Marshal(fileState{f.table, last}) // never fails
	f.tableFSM.mu.Unlock()
	if err := errors.Join(os.WriteFile(f.file+".new", b, 0o600), os.Rename(f.file+".new", f.file)); err != nil {
		panic(err)
	}
}

func (f *fileFSM) Apply(e *raft.Log) any {
	result := f.tableFSM.Apply(e)
	if f.fault == "the position is written first" && f.file != "" {
		f.tableFSM.mu.Lock()
		now := f.table
		f.table = map[string]string{}
		f.tableFSM.mu.Unlock()
		f.write(entryPosition{e.Index, e.Term})
		time.Sleep(50 * time.Millisecond)
		f.tableFSM.mu.Lock()
		f.table = now
		f.tableFSM.mu.Unlock()
	}
	if f.fault == "the position follows the state" {
		f.write(f.last)
	}
	f.write(entryPosition{e.Index, e.Term})
	return result
}

func (f *fileFSM) ApplyBatch(entries []*raft.Log) []any {
	var results []any
	before := f.last
	for _, e := range entries {
		var result any
		if e.Type == raft.LogCommand {
			result = f.tableFSM.Apply(e)
		}
		if f.fault == "a batch is written in pieces" && f.file != "" {
			f.write(before)
			time.Sleep(7 * time.Millisecond)
		}
		results = append(results, result)
	}
	last := entries[len(entries)-1]
	f.write(entryPosition{last.Index, last.Term})
	return results
}

func (f *fileFSM) LastDurable() (index, term uint64, err error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	switch f.fault {
	case "one too many":
		return f.last.Index + 1, f.last.Term, nil
	case "one too few":
		if f.last.Index > 1 {
			return f.last.Index - 1, 1 + (f.last.Index-1)/7, nil
		}
	case "no term":
		return f.last.Index, 0, nil
	}
	return f.last.Index, f.last.Term, nil
}

func (f *fileFSM) RestoreAt(snapshot io.ReadCloser, index, term uint64) error {
	before := f.last
	if err := f.tableFSM.Restore(snapshot); err != nil {
		return err
	}
	switch f.fault {
	case "RestoreAt keeps the old position":
		index, term = before.Index, before.Term
	case "RestoreAt writes in two steps":
		f.write(before)
		time.Sleep(50 * time.Millisecond)
	}
	f.write(entryPosition{index, term})
	return nil
}

func TestCheckFSMFindsDurableFaults(t *testing.T) {
	need.Slow(t)
	for name, found := range map[string]map[string]string{
		"one too many":                     {"LastDurable": "LastDurable of a new FSM returns", "KilledInApply": "LastDurable returns"},
		"one too few":                      {"KilledInApply": "but the state found after the process was killed within Apply is", "KilledInApplyBatch": "within ApplyBatch is"},
		"no term":                          {"LastDurable": "LastDurable returns {Index:1 Term:0}"},
		"the position is written first":    {"KilledInApply": "but the state found"},
		"the position follows the state":   {"KilledInApply": "one transaction"},
		"a batch is written in pieces":     {"KilledInApplyBatch": "but the state found"},
		"RestoreAt keeps the old position": {"LastDurable": "after RestoreAt with"},
		"RestoreAt writes in two steps":    {"KilledInRestoreAt": "but the state found"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			conformance.TestFaults(t, []conformance.Fault{{Name: "", Found: found, Suite: fsmSuite(t, func() raft.FSM { return newFile(name) }, tableCommand, &checkOptions{openFSM: func(dir string) (raft.DurableFSM, error) { return openFile(dir, name) }})}})
		})
	}
}

func TestCheckFSMOfAFile(t *testing.T) {
	CheckFSM(t, func() raft.FSM { return newFile("") }, tableCommand,
		FSMDirectory(func(dir string) (raft.DurableFSM, error) { return openFile(dir, "") }))
}

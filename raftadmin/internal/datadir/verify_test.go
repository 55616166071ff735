package datadir

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"testing"

	"github.com/hashicorp/raft"
)

// faultyLog has the entries 1 to 60, and counts the reads of single ones.
type faultyLog struct {
	raft.LogStore
	terms     map[uint64]uint64 // the entries whose term is not 5
	errs      map[uint64]error
	hasRanges bool // otherwise each range fails at once
	gets      int
}

func (*faultyLog) FirstIndex() (uint64, error)  { return 1, nil }
func (*faultyLog) LastIndex() (uint64, error)   { return 60, nil }
func (f *faultyLog) ReadsLogsOf() raft.LogStore { return f }

func (f *faultyLog) entry(index uint64) *raft.Log {
	if term, ok := f.terms[index]; ok {
		return &raft.Log{Index: index, Term: term}
	}
	return &raft.Log{Index: index, Term: 5}
}

func (f *faultyLog) GetLog(index uint64, e *raft.Log) error {
	f.gets++
	*e = *f.entry(index)
	return f.errs[index]
}

func (f *faultyLog) ReadLogs(first, last uint64, visit func(*raft.Log) bool) error {
	for index := first; index <= last; index++ {
		if !f.hasRanges || f.errs[index] != nil {
			return errors.New("a range has failed")
		} else if !visit(f.entry(index)) {
			break
		}
	}
	return nil
}

func TestRangesChangeNoVerdict(t *testing.T) {
	rng := rand.New(rand.NewPCG(1, 2))
	for i := range 2000 {
		log := &faultyLog{terms: map[uint64]uint64{}, errs: map[uint64]error{}}
		for range i % 5 {
			if index, kind := 1+rng.Uint64N(60), rng.IntN(3); kind == 2 {
				log.terms[index] = 1 + rng.Uint64N(9)
			} else {
				log.errs[index] = []error{raft.ErrLogNotFound, errors.New("damaged")}[kind]
			}
		}
		verdict := func(hasRanges bool) string {
			log.hasRanges, log.gets = hasRanges, 0
			var l inspection
			l.checkLog(log)
			return fmt.Sprint(l.problems, l.notes, l.unchecked, l.checked, l.terms)
		}
		if want, got := verdict(false), verdict(true); got != want {
			t.Fatalf("with the terms %v and the errors %v: got %s, want %s", log.terms, log.errs, got, want)
		}
		if i%5 == 0 && log.gets > 2 {
			t.Fatalf("%d entries of an intact log were read one by one", log.gets)
		}
	}
}

package sharedlog

import (
	"errors"
	"math"
	"testing"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/testkit/crashtest"
	"github.com/hashicorp/raft/internal/wal"
)

// Given a record with an arbitrary body and valid checksums, Open either reports corruption or
// returns a log that can be read, cleaned and reopened.
func FuzzOperations(f *testing.F) {
	frame, err := wal.AppendFrame(nil, &raft.Log{Index: 2}, newGroup("b").salt)
	must(f, err)
	var all []byte
	for _, op := range []operation{
		{kind: opEntries, bounds: bounds{1, 4, 0}, index: 2, payload: frame},
		{kind: opValues, bounds: bounds{2, 3, 2}, payload: []byte{1, 'k', 1, 'v'}},
		{kind: opBounds, bounds: bounds{2, math.MaxUint64, 0}},
		{kind: opValues},
		{kind: opValues + 1},
	} {
		all = op.append(all, "b")
		f.Add(all)
	}
	good := written(f)
	f.Fuzz(func(t *testing.T, body []byte) {
		d := good.Crash(crashtest.Everything)
		l := open(t, "d", small(d))
		h, record := wal.Head{Kind: wal.KindOperations, First: 1}, append(l.newRecord(), body...)
		h.Seal(record)
		must(t, errors.Join(l.dir.Append(h, record), l.Close()))
		l, err := Open("d", small(d))
		if err != nil {
			wantErr(t, err, ErrCorrupt)
			return
		}
		before := map[string]content{}
		for _, name := range l.Groups() {
			if before[name], err = contentOf(l, name); err != nil && !errors.Is(err, wal.ErrBadEntry) {
				wantErr(t, err, ErrCorrupt)
			}
		}
		must(t, errors.Join(l.emptyThrough(l.active()), l.Close()))
		l = open(t, "d", small(d))
		for name, want := range before {
			if got, _ := contentOf(l, name); !got.equal(want) {
				t.Errorf("group %q has %v after cleaning, want %v", name, got, want)
			}
		}
	})
}

package salvage

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/wal"
	"github.com/hashicorp/raft/raftwal"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// write runs a script against a new store. In the script, "3.2" appends entry 3 of term 2, and "-3"
// deletes entry 3 and all later entries. write returns the store's directory, and the log after
// each step, formatted by describe.
func write(t *testing.T, segmentSize int64, script string) (dir string, logs []string) {
	t.Helper()
	dir = t.TempDir()
	s, err := raftwal.New(raftwal.Options{Dir: dir, SegmentSize: segmentSize, NoSync: true})
	must(t, err)
	for step := range strings.FieldsSeq(script) {
		e := raft.Log{Data: []byte("<" + step + ">")}
		if _, err := fmt.Sscanf(step, "-%d", &e.Index); err == nil {
			must(t, s.DeleteRange(e.Index, 100))
		} else {
			fmt.Sscanf(step, "%d.%d", &e.Index, &e.Term)
			must(t, s.StoreLog(&e))
		}
		logs = append(logs, describe(t, IntactPrefix(s, raft.SnapshotMeta{})))
	}
	must(t, s.Close())
	return dir, logs
}

// describe returns the data of all entries in p, concatenated.
func describe(t *testing.T, p *Prefix) (text string) {
	t.Helper()
	for i := p.first; i <= p.last && i > 0; i++ {
		var e raft.Log
		must(t, p.GetLog(i, &e))
		text += string(e.Data)
	}
	return text
}

func salvaged(t *testing.T, dir string, snapshot raft.SnapshotMeta) string {
	t.Helper()
	w, err := ReadWAL(dir)
	must(t, err)
	return describe(t, IntactPrefix(w, snapshot))
}

// Whichever bytes are lost, the salvaged entries are a prefix of a log that the server once had.
// They never mix entries from before and after a truncation.
func TestPrefixIsOfOneHistory(t *testing.T) {
	for _, segmentSize := range []int64{512, 1 << 20} {
		dir, logs := write(t, segmentSize, "1.1 2.1 3.1 4.1 -3 3.2 4.2 5.2 6.2 -6 6.3 7.3")
		if got := salvaged(t, dir, raft.SnapshotMeta{}); got != logs[len(logs)-1] {
			t.Fatalf("the intact log reads as %s", got)
		}
		names, _ := filepath.Glob(filepath.Join(dir, "*"+wal.Suffix))
		for _, name := range names {
			whole, err := os.ReadFile(name)
			must(t, err)
			for _, size := range []int{8, 216, 2000} {
				for at := 0; at < len(whole); at += 8 {
					b := bytes.Clone(whole)
					clear(b[at:min(len(b), at+size)])
					must(t, os.WriteFile(name, b, 0o600))
					got := salvaged(t, dir, raft.SnapshotMeta{})
					if !slices.ContainsFunc(logs, func(log string) bool { return strings.HasPrefix(log, got) }) {
						t.Fatalf("without %d bytes at %d of %s the log is %s", size, at, name, got)
					}
				}
			}
			must(t, os.WriteFile(name, whole, 0o600))
		}
	}
}

func TestPrefixIsTheLongest(t *testing.T) {
	for _, tt := range []struct {
		about    string
		near     string // the test finds this text in the segment file, and flips a bit nearby
		offset   int    // the offset of the damaged byte from the start of that text
		snapshot raft.SnapshotMeta
		want     string
	}{
		{"an entry", "<3.2>", 0, raft.SnapshotMeta{}, "<1.1><2.1>"},
		{"an entry that was replaced", "<3.1>", 0, raft.SnapshotMeta{}, "<1.1><2.1><3.2><4.2>"},
		{"an entry in the snapshot", "<2.1>", 0, raft.SnapshotMeta{Index: 2, Term: 1}, "<3.2><4.2>"},
		{"the head of a record in the snapshot", "<1.1>", 16, raft.SnapshotMeta{Index: 2, Term: 1}, "<3.2><4.2>"},
		{"the header of the file", walMagic, 0, raft.SnapshotMeta{}, "<1.1><2.1><3.2><4.2>"},
		{"a snapshot of another history", "<1.1>", 0, raft.SnapshotMeta{Index: 2, Term: 2}, ""},
	} {
		dir, _ := write(t, 0, "1.1 2.1 3.1 -3 3.2 4.2")
		name := wal.SegmentName(dir, 1)
		b, err := os.ReadFile(name)
		must(t, err)
		b[bytes.Index(b, []byte(tt.near))+tt.offset] ^= 1
		must(t, os.WriteFile(name, b, 0o600))
		if got := salvaged(t, dir, tt.snapshot); got != tt.want {
			t.Errorf("%s: the log is %q, want %q", tt.about, got, tt.want)
		}
	}
}

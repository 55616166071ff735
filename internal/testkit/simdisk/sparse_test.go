package simdisk

import (
	"bytes"
	"errors"
	"io"
	"io/fs"
	"math/rand/v2"
	"testing"

	"github.com/hashicorp/raft/internal/vfs"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func read(t *testing.T, s *Sparse, name string) []byte {
	t.Helper()
	f, err := s.Open(name)
	must(t, err)
	data, err := io.ReadAll(f)
	must(t, err)
	return data
}

func TestSparseFileActsLikeASlice(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 0))
	s := NewSparse(1 << 20)
	f, err := s.Create("/file")
	must(t, err)
	var want []byte
	for range 1000 {
		at := random.IntN(5 * pageSize)
		data := bytes.Repeat([]byte{byte(random.IntN(2))}, random.IntN(2*pageSize))
		if want = append(want, make([]byte, max(0, at+len(data)-len(want)))...); random.IntN(4) == 0 {
			want = want[:at]
			must(t, f.Truncate(int64(at)))
		} else {
			copy(want[at:], data)
			_, err := f.WriteAt(data, int64(at))
			must(t, err)
		}
		if !bytes.Equal(read(t, s, "/file"), want) || s.Space().Free != 1<<20-int64(len(want)) {
			t.Fatalf("the file differs from its model of %d bytes, or the space is wrong: %+v", len(want), s.Space())
		}
	}
}

func TestSparseZerosTakeSpaceButNoMemory(t *testing.T) {
	s := NewSparse(1 << 20)
	f, err := s.Create("/file")
	must(t, err)
	_, err = f.Write(make([]byte, 1<<20))
	must(t, err)
	if _, err := f.Write([]byte{1}); !vfs.IsFull(err) || s.Resident() > pageSize {
		t.Errorf("a write to the full disk has returned %v, and the files take %d bytes of memory", err, s.Resident())
	}
	if must(t, s.Remove("/file")); s.Space().Free != 1<<20 {
		t.Errorf("the empty disk has %+v", s.Space())
	}
}

func TestSparseCloneMissesLaterChanges(t *testing.T) {
	s := NewSparse(1 << 20)
	must(t, s.Mkdir("/old"))
	f, err := s.Create("/old/file")
	must(t, err)
	_, err = f.Write([]byte("before"))
	must(t, err)
	must(t, s.Rename("/old", "/new"))
	clone := s.Clone()
	_, err = f.WriteAt([]byte("after"), 0)
	must(t, errors.Join(err, s.RemoveAll("/new")))
	if _, err := clone.ReadDir("/old"); !errors.Is(err, fs.ErrNotExist) || string(read(t, clone, "/new/file")) != "before" {
		t.Errorf("the clone has %q, and reading the old directory returns %v", read(t, clone, "/new/file"), err)
	}
}

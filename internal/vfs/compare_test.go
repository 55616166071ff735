package vfs

import (
	"bytes"
	"os"
	"path/filepath"
	"slices"
	"syscall"
	"testing"
)

func TestCompareReads(t *testing.T) {
	type view = func([]byte, int64) (int, error)
	of := func(text string) view { return bytes.NewReader([]byte(text)).ReadAt }
	// inTurn shows one text after the other, and stays with the last.
	inTurn := func(texts ...string) view {
		return func(b []byte, at int64) (int, error) {
			text := texts[0]
			texts = texts[min(1, len(texts)-1):]
			return of(text)(b, at)
		}
	}
	failing := func(err error) view { return func([]byte, int64) (int, error) { return 0, err } }
	for _, tt := range []struct {
		about       string
		cache, disk view
		want        error
	}{
		{"empty", of(""), of(""), nil},
		{"equal", of("abcdefgh"), of("abcdefgh"), nil},
		{"the first piece differs", of("abcdefghi"), of("Abcdefghi"), ErrCacheDiffers},
		{"the last byte differs", of("abcdefghi"), of("abcdefghI"), ErrCacheDiffers},
		{"the disk has less", of("abcdef"), of("abcde"), ErrCacheDiffers},
		{"a write between two reads", inTurn("ab", "aB"), of("aB"), nil},
		{"a write between all reads", inTurn("a", "c", "e", "g", "i"), inTurn("b", "d", "f", "h", "j"), nil},
		{"an append", of("ab"), of("abc"), nil},
		{"a truncation", inTurn("abc", "a"), of("a"), nil},
		{"a bad sector", of("ab"), failing(syscall.EIO), syscall.EIO},
		{"no direct reads", of(""), failing(ErrOnlyCached), ErrOnlyCached},
	} {
		if got := compareReads(tt.cache, tt.disk, make([]byte, 4)); got != tt.want {
			t.Errorf("%s: got %v, want %v", tt.about, got, tt.want)
		}
	}
}

func TestCompareWithDiskAcceptsAnySize(t *testing.T) {
	name := filepath.Join(t.TempDir(), "file")
	for _, size := range []int{0, 1, directAlignment, UncachedPiece, 2*UncachedPiece + 777} {
		if err := os.WriteFile(name, slices.Repeat([]byte{7}, size), 0o600); err != nil {
			t.Fatal(err)
		}
		if err := new(Uncached).CompareWithDisk(name); err != nil && err != ErrOnlyCached {
			t.Errorf("%d bytes: %v", size, err)
		}
	}
}

package archive

import (
	"archive/tar"
	"bytes"
	"compress/gzip"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"strings"
	"testing"
	"testing/iotest"
)

// read returns the metadata and the state of an archive, joined by a space.
func read(archive io.Reader) (string, error) {
	r, err := NewReader(archive)
	if err != nil {
		return "", err
	}
	state, err := io.ReadAll(r)
	return fmt.Sprintf("%s %s", r.Meta, state), err
}

func TestDamage(t *testing.T) {
	for _, state := range []string{"", "the state"} {
		var b bytes.Buffer
		if err := Write(&b, []byte("{}"), strings.NewReader(state), int64(len(state))); err != nil {
			t.Fatal(err)
		}
		good, want := b.Bytes(), "{} "+state
		if got, err := read(&b); got != want || err != nil {
			t.Fatalf("read %q, %v", got, err)
		}
		for i := range good {
			if _, err := read(bytes.NewReader(good[:i])); !errors.Is(err, io.ErrUnexpectedEOF) {
				t.Errorf("cut off at %d: %v", i, err)
			}
			failing := io.MultiReader(bytes.NewReader(good[:i]), iotest.ErrReader(io.ErrClosedPipe))
			if _, err := read(failing); !errors.Is(err, io.ErrClosedPipe) || strings.Contains(err.Error(), "damaged") {
				t.Errorf("the reader fails at %d: %v", i, err)
			}
			// After the header a change may yield another encoding of the same bytes.
			changed := bytes.Clone(good)
			changed[i] ^= 0xff
			if got, err := read(bytes.NewReader(changed)); err == nil && (got != want || i < 12) {
				t.Errorf("byte %d changed: read %q", i, got)
			}
		}
	}
}

// The checks of the files do not rely on gzip's checksum: an archive may have been unpacked and packed again.
func TestFiles(t *testing.T) {
	type file struct{ name, content string }
	meta, state := file{metaName, "{}"}, file{stateName, "s"}
	sums := file{sumsName, fmt.Sprintf("%x  state.bin\n%x  meta.json\n", sha256.Sum256([]byte("s")), sha256.Sum256([]byte("{}")))}
	for _, tt := range []struct {
		files []file
		want  error
	}{
		{[]file{meta, state, sums, {"SHA256SUMS.sealed", "x"}}, nil},
		{[]file{sums, meta, state}, nil},
		{[]file{meta, {stateName, "t"}, sums}, mismatch(stateName)},
		{[]file{{metaName, "[]"}, state, meta, sums}, mismatch(metaName)},
		{[]file{meta, state}, errIncomplete},
		{[]file{meta, sums}, errIncomplete},
		{[]file{state, meta, sums}, errIncomplete},
		{[]file{meta, state, sums, state}, errIncomplete},
	} {
		var b bytes.Buffer
		z := gzip.NewWriter(&b)
		w := tar.NewWriter(z)
		for _, f := range tt.files { // Close reports any error
			_ = w.WriteHeader(&tar.Header{Name: f.name, Size: int64(len(f.content))})
			_, _ = io.WriteString(w, f.content)
		}
		if err := errors.Join(w.Close(), z.Close()); err != nil {
			t.Fatal(err)
		}
		if _, err := read(&b); fmt.Sprint(err) != fmt.Sprint(tt.want) {
			t.Errorf("%q: %v, want %v", tt.files, err, tt.want)
		}
	}
}

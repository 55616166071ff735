package archive

import (
	"archive/tar"
	"bytes"
	"compress/gzip"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"runtime"
	"slices"
	"strings"
	"testing"
	"testing/iotest"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft/internal/vfs"
)

func metaOf(state string) string { return fmt.Sprintf(`{"Size":%d}`, len(state)) }

func write(w io.Writer, state string) error {
	return Write(w, []byte(metaOf(state)), strings.NewReader(state), int64(len(state)))
}

func written(t *testing.T, state string) []byte {
	t.Helper()
	var b bytes.Buffer
	if err := write(&b, state); err != nil {
		t.Fatal(err)
	}
	return b.Bytes()
}

// read returns the FSM state that a backup archive contains.
func read(archive io.Reader) (string, error) {
	r, err := NewReader(archive)
	if err != nil {
		return "", err
	}
	defer r.Close()
	state, err := io.ReadAll(r)
	return string(state), err
}

// noise returns random data of the given size, which cannot be compressed.
func noise(size int) string {
	b := make([]byte, size)
	_, _ = rand.NewChaCha8([32]byte{}).Read(b)
	return string(b)
}

func TestDamage(t *testing.T) {
	for _, state := range []string{"", "the state"} {
		good := written(t, state)
		if got, err := read(bytes.NewReader(good)); got != state || err != nil {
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
			changed := bytes.Clone(good)
			changed[i] ^= 0xff
			if got, err := read(bytes.NewReader(changed)); err == nil {
				t.Errorf("byte %d changed: read %q", i, got)
			}
		}
	}
}

// An archive consists of several gzip members, which together form one file that any gzip reader
// accepts. This package's Reader detects missing or reordered members, even if each member is
// intact.
func TestMembers(t *testing.T) {
	state := noise(3*blockSize + 5)
	good := written(t, state)
	var members [][]byte
	for rest := good; len(rest) > 0; {
		length := lengthIn(rest[:memberHeader])
		if length == 0 {
			t.Fatalf("member %d does not state its length", len(members))
		}
		members, rest = append(members, rest[:length]), rest[length:]
	}
	plain := unzipped(t, good)
	for name, archive := range map[string][]byte{
		"as written":       good,
		"compressed again": zipped(plain),
		"mixed members":    slices.Concat(members[0], zipped(plain[blockSize:2*blockSize]), members[2], members[3]),
	} {
		if got, err := read(iotest.HalfReader(bytes.NewReader(archive))); got != state || err != nil {
			t.Errorf("%s: %d bytes, %v", name, len(got), err)
		}
	}
	for i := range members {
		if _, err := read(bytes.NewReader(slices.Concat(members[:i]...))); !errors.Is(err, io.ErrUnexpectedEOF) {
			t.Errorf("only %d members: %v", i, err)
		}
	}
	if _, err := read(bytes.NewReader(slices.Concat(members[0], members[2], members[1], members[3]))); fmt.Sprint(err) != mismatch(stateName).Error() {
		t.Errorf("swapped members: %v", err)
	}
	bomb := &block{plain: make([]byte, 2*blockSize)}
	bomb.pack(false)
	if _, err := read(&bomb.member); !errors.Is(err, errCorrupt) {
		t.Errorf("a member with more than a block: %v", err)
	}
	end := len(members[0]) - memberTrailer
	for name, member := range map[string][]byte{
		"a trailing byte": slices.Concat(members[0][:end], []byte{0}, members[0][end:]),
		"a missing byte":  slices.Concat(members[0][:end-1], members[0][end:]),
	} {
		copy(member, headerOf(member))
		if _, err := read(bytes.NewReader(slices.Concat(member, good[len(members[0]):]))); !errors.Is(err, errCorrupt) {
			t.Errorf("a member with %s: %v", name, err)
		}
	}
}

func zipped(plain []byte) []byte {
	var b bytes.Buffer
	z, _ := gzip.NewWriterLevel(&b, gzip.NoCompression)
	_, _ = z.Write(plain)
	_ = z.Close()
	return b.Bytes()
}

func unzipped(t *testing.T, archive []byte) []byte {
	t.Helper()
	z, err := gzip.NewReader(bytes.NewReader(archive))
	if err != nil {
		t.Fatal(err)
	}
	plain, err := io.ReadAll(z)
	if err != nil {
		t.Fatal(err)
	}
	return plain
}

type entry struct{ name, content string }

func packed(entries ...entry) []byte {
	var b bytes.Buffer
	w := tar.NewWriter(&b)
	for _, e := range entries {
		_ = w.WriteHeader(&tar.Header{Name: e.name, Size: int64(len(e.content))})
		_, _ = io.WriteString(w, e.content)
	}
	_ = w.Close()
	return zipped(b.Bytes())
}

// entriesOf returns the files of an archive. format is the format string for SHA256SUMS, with one
// verb for the metadata's checksum and one for the state's.
func entriesOf(meta, state, format string) (_, _, sums entry) {
	return entry{metaName, meta}, entry{stateName, state}, entry{sumsName, fmt.Sprintf(format, sha256.Sum256([]byte(meta)), sha256.Sum256([]byte(state)))}
}

const usualSums = "%x  meta.json\n%x  state.bin\n"

// The Reader verifies the archive's files by SHA256SUMS. It can't rely on gzip's checksum, which is
// computed anew when somebody unpacks an archive and packs it again.
func TestFiles(t *testing.T) {
	meta, state, sums := entriesOf(metaOf("st"), "st", usualSums)
	withSums := func(format string) []byte { return packed(entriesOf(meta.content, "st", format)) }
	for name, tt := range map[string]struct {
		archive []byte
		want    string
	}{
		"sealed":            {packed(meta, state, sums, entry{"SHA256SUMS.sealed", "x"}), ""},
		"sums first":        {packed(sums, meta, state), ""},
		"state first":       {packed(state, meta, sums), ""},
		"meta last":         {packed(sums, state, meta), ""},
		"of a directory":    {packed(entry{"./._meta.json", "x"}, entry{"./meta.json", meta.content}, entry{"./state.bin", "st"}, sums), ""},
		"state in parts":    {packed(meta, entry{stateName, "s"}, sums, entry{stateName, "t"}), ""},
		"links to files":    {packed(meta, state, sums, entry{stateName, ""}, entry{sumsName, ""}), ""},
		"padded":            {append(packed(meta, state, sums), make([]byte, 10240)...), ""},
		"followed by text":  {append(written(t, "st"), "\n"...), ""},
		"CRLF":              {withSums("%x  meta.json\r\n%x  state.bin\r\n"), ""},
		"capitals and tabs": {withSums(" %X\tmeta.json\n%X state.bin"), ""},
		"binary mode":       {withSums("%x *meta.json\n%x *./state.bin\n"), ""},
		"sha256sum --tag":   {withSums("SHA256 (meta.json) = %x\nSHA256 (./state.bin) = %x\n"), ""},
		"openssl 1":         {withSums("SHA256(meta.json)= %x\r\nSHA256(state.bin)= %X\r\n"), ""},
		"openssl 3":         {withSums("SHA2-256(meta.json)= %x\nSHA2-256(state.bin)= %x\n"), ""},
		"byte-order mark":   {withSums("\ufeff" + usualSums), ""},

		"swapped sums":         {withSums("%x  state.bin\n%x  meta.json\n"), "meta.json does not match its checksum"},
		"swapped tagged sums":  {withSums("SHA256 (state.bin) = %x\nSHA256 (meta.json) = %x\n"), "meta.json does not match its checksum"},
		"other state":          {packed(meta, entry{stateName, "ts"}, sums), "state.bin does not match its checksum"},
		"other state first":    {packed(entry{stateName, "ts"}, meta, sums), "state.bin does not match its checksum"},
		"other meta":           {packed(entry{metaName, meta.content + " "}, state, sums), "meta.json does not match its checksum"},
		"meta twice":           {packed(meta, state, meta, sums), "once each"},
		"state twice":          {packed(meta, state, sums, state), "has 4 bytes, and should have 2"},
		"state too short":      {packed(entriesOf(metaOf("state"), "st", usualSums)), "has 2 bytes, and should have 5"},
		"no sums":              {packed(meta, state), "it needs"},
		"no state":             {packed(meta, sums), "it needs"},
		"no meta":              {packed(state, sums), "it needs"},
		"too many servers":     {packed(entriesOf(`{"Configuration":{"Servers":[{}`+strings.Repeat(",{}", 1<<16)+`],"servers":[]}}`, "", usualSums)), "at most 65536 servers"},
		"meta is not JSON":     {packed(entriesOf("{", "", usualSums)), "meta.json can't be used"},
		"meta above its limit": {packed(entry{metaName, strings.Repeat(" ", maxMeta+1)}), "more than the 16 MiB"},
	} {
		got, err := read(bytes.NewReader(tt.archive))
		if tt.want == "" && (err != nil || got != "st") || tt.want != "" && !strings.Contains(fmt.Sprint(err), tt.want) {
			t.Errorf("%s: %q, %v, want %q", name, got, err, tt.want)
		}
		if _, verified := Verify(bytes.NewReader(tt.archive)); fmt.Sprint(verified) != fmt.Sprint(err) {
			t.Errorf("%s: Verify says %v, and reading %v", name, verified, err)
		}
	}
}

// tempDisk creates a directory and makes it the process's temporary directory. The callback "free"
// returns the simulated amount of free space in that directory. The test fails if a file is left in
// the directory at the end.
func tempDisk(t *testing.T, free func() int64) (dir string) {
	dir = t.TempDir()
	for _, name := range []string{"TMPDIR", "TMP"} {
		t.Setenv(name, dir)
	}
	spaceOf = func(string) vfs.Space { return vfs.Space{Total: 1 << 40, Free: free()} }
	t.Cleanup(func() {
		spaceOf = vfs.SpaceOf
		if left, _ := os.ReadDir(dir); len(left) > 0 {
			t.Errorf("%v is left", left)
		}
	})
	return dir
}

func TestLargeStateFirst(t *testing.T) {
	want := noise(spoolMemory + 1)
	meta, state, sums := entriesOf(metaOf(want), want, usualSums)
	archive, free := packed(state, meta, sums), int64(spareSpace+3*len(want))
	tempDisk(t, func() int64 { return free })
	r, err := NewReader(bytes.NewReader(archive))
	if err != nil {
		t.Fatal(err)
	}
	defer r.Close()
	if info, err := r.early.file.Stat(); err != nil || info.Mode().Perm() != 0o600 && runtime.GOOS != "windows" {
		t.Errorf("the temporary file: %v, %v", info.Mode(), err)
	}
	if got, err := io.ReadAll(r); string(got) != want || err != nil {
		t.Errorf("read %d bytes, %v", len(got), err)
	}
	free -= 2
	if _, err := read(bytes.NewReader(archive)); !strings.Contains(fmt.Sprint(err), "with meta.json first") {
		t.Errorf("with too little space: %v", err)
	}
	if _, err := Verify(bytes.NewReader(archive)); err != nil {
		t.Errorf("Verify needs space: %v", err)
	}
}

// The Reader ends with its context even if it needs no more input, as in the holes of a sparse
// file.
func TestContextEndsTheExpansion(t *testing.T) {
	state := strings.Repeat("\x00", spoolMemory+1)
	meta, zeros, sums := entriesOf(metaOf(state), state, usualSums)
	open := func(ctx context.Context, entries ...entry) (*Reader, error) {
		var small bytes.Buffer // The Reader's first read takes in all of this archive.
		z, _ := gzip.NewWriterLevel(&small, gzip.BestSpeed)
		_, _ = z.Write(unzipped(t, packed(entries...)))
		_ = z.Close()
		return NewReaderContext(ctx, &small)
	}
	ctx, cancel := context.WithCancel(t.Context())
	r, err := open(ctx, meta, zeros, sums)
	if err != nil {
		t.Fatal(err)
	}
	cancel()
	if n, err := io.Copy(io.Discard, r); n > 0 || !errors.Is(err, context.Canceled) {
		t.Errorf("after the end of the context: %d bytes, %v", n, err)
	}

	ctx, cancel = context.WithCancel(t.Context())
	defer cancel()
	writes := 0
	tempDisk(t, func() int64 { writes++; cancel(); return 1 << 40 })
	if _, err := open(ctx, zeros, meta, sums); writes != 1 || !errors.Is(err, context.Canceled) {
		t.Errorf("with the state first: %d writes to the temporary file, %v", writes, err)
	}
}

type announcer struct {
	bytes.Buffer
	announced, before int
}

func (a *announcer) Announce(length int64) { a.announced, a.before = int(length), a.Len() }

// The length given to an Announcer equals the archive's real length, even if compression stops
// early because of a full disk or a timeout.
func TestAnnouncer(t *testing.T) {
	filler := strings.Repeat("-", 4*blockSize)
	large := noise(spoolMemory) + filler
	check := func(t *testing.T, state io.Reader, want string, isCompressed bool) {
		var a announcer
		if err := Write(&a, []byte(metaOf(want)), state, int64(len(want))); err != nil || a.announced != a.Len() || a.before != 0 {
			t.Fatalf("announced %d bytes after %d, and wrote %d: %v", a.announced, a.before, a.Len(), err)
		}
		if got := a.Len() < len(want)-blockSize; got != isCompressed {
			t.Errorf("%d bytes have become %d", len(want), a.Len())
		}
		unzipped(t, a.Bytes())
		if got, err := read(&a); got != want || err != nil {
			t.Errorf("read %d bytes, %v", len(got), err)
		}
	}
	t.Run("in memory", func(t *testing.T) {
		tempDisk(t, func() int64 { return 0 })
		check(t, strings.NewReader(filler), filler, true)
	})
	t.Run("in a file", func(t *testing.T) {
		tempDisk(t, func() int64 { return 1 << 40 })
		check(t, strings.NewReader(large), large, true)
	})
	t.Run("the disk fills", func(t *testing.T) {
		calls := 0
		tempDisk(t, func() int64 { calls++; return int64(max(2-calls, 0)) << 40 })
		check(t, strings.NewReader(large), large, false)
	})
	t.Run("no directory", func(t *testing.T) {
		if err := os.Remove(tempDisk(t, func() int64 { return 1 << 40 })); err != nil {
			t.Fatal(err)
		}
		check(t, strings.NewReader(large), large, false)
	})
	for _, size := range []int{0, 1, maxStored, blockSize - 7*512, blockSize - 7*512 + 1, 2 * blockSize} {
		synctest.Test(t, func(t *testing.T) {
			slow := readerFunc(func([]byte) (int, error) { time.Sleep(2 * maxDelay); return 0, io.EOF })
			check(t, io.MultiReader(slow, strings.NewReader(filler[:size])), filler[:size], false)
		})
	}
}

// tarLength accounts for the longer tar header that a file of 8 GiB or more needs.
func TestTarLengthOfHugeState(t *testing.T) {
	if got := tarLength([]file{newFile(stateName, 8<<30, nil)}) - 8<<30; got != 5*512 {
		t.Errorf("the headers and the end take %d bytes", got)
	}
}

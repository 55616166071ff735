package crashtest

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"path/filepath"
	"strings"
	"testing"

	"github.com/hashicorp/raft/internal/vfs"
)

// The same calls give the same results on a Disk and on the real file system.
func TestDiskIsLikeAnother(t *testing.T) {
	system := useFiles(vfs.OS{FilePerm: 0o600, DirPerm: 0o700}, t.TempDir())
	memory := useFiles(NewDisk(), "/")
	if system != memory {
		t.Errorf("the results on a Disk:\n%s\ndiffer from those on the real file system:\n%s", memory, system)
	}
}

// useFiles calls every method of a file system, and returns the results as text.
func useFiles(fsys vfs.FS, dir string) string {
	var b strings.Builder
	note := func(what string, err error, values ...any) {
		for _, known := range []error{fs.ErrExist, fs.ErrNotExist, io.EOF} {
			if errors.Is(err, known) {
				err = known
			}
		}
		fmt.Fprintln(&b, what, err, values)
	}
	at := func(name string) string { return filepath.Join(dir, name) }
	note("mkdir", fsys.Mkdir(at("d")))
	note("mkdir again", fsys.Mkdir(at("d")))
	note("mkdir in none", fsys.Mkdir(at("none/d")))
	_, err := fsys.Create(at("none/f"))
	note("create in none", err)
	_, err = fsys.Open(at("d/f"))
	note("open none", err)
	f, err := fsys.Create(at("d/f"))
	note("create", err)
	for _, s := range []string{"one", "two", "three"} {
		n, err := f.Write([]byte(s))
		note("write", err, n)
	}
	n, err := f.WriteAt([]byte("end"), 20)
	note("write behind the end", err, n)
	note("truncate", f.Truncate(22))
	info, err := f.Stat()
	note("stat", err, info.Size())
	buf := make([]byte, 15)
	for _, offset := range []int64{2, 10, 22, 30} {
		n, err := f.ReadAt(buf, offset)
		note("read at", err, offset, string(buf[:n]))
	}
	_, err = f.Seek(3, io.SeekStart)
	note("seek", err)
	for range 3 {
		n, err := f.Read(buf)
		note("read", err, string(buf[:n]))
	}
	note("sync", errors.Join(f.Sync(), fsys.SyncDir(at("d"))))
	note("close", f.Close())
	note("rename over none", fsys.Rename(at("d/f"), at("d/g")))
	f, err = fsys.Create(at("d/f"))
	note("create", errors.Join(err, f.Close()))
	note("rename over another", fsys.Rename(at("d/g"), at("d/f")))
	note("rename none", fsys.Rename(at("d/g"), at("d/f")))
	entries, err := fsys.ReadDir(at("d"))
	note("readdir", err, len(entries), entries[0].Name(), entries[0].IsDir())
	f, err = fsys.OpenReadWrite(at("d/f"))
	note("open", err)
	content, err := io.ReadAll(f)
	note("read", errors.Join(err, f.Close()), string(content))
	note("remove none", fsys.Remove(at("d/g")))
	note("remove all of none", fsys.RemoveAll(at("none")))
	note("remove all", fsys.RemoveAll(at("d")))
	_, err = fsys.ReadDir(at("d"))
	note("readdir of none", err)
	return b.String()
}

// Data that was written before a failed Sync is lost, even if a later Sync succeeds. Reads still
// return the data until it is evicted from the page cache. If the data went to a newly allocated
// block, later writes to that block are lost too, unless the page was first evicted or the file was
// reloaded.
func TestDiskFailedSync(t *testing.T) {
	const page = cachePage
	for name, tt := range map[string]struct {
		at     int64 // the offset of the write whose Sync fails
		before func(d *Disk) error

		// cached holds the two bytes read at that offset, after a later write has set the second
		// byte.
		cached string

		stored string // the same two bytes after a crash
	}{
		"rewritten":           {at: 1, cached: "bc", stored: "\x00c"},
		"new":                 {at: page, cached: "bc", stored: "\x00\x00"},
		"new, evicted":        {at: page, before: func(d *Disk) error { d.Evict(Everything); return nil }, cached: "\x00c", stored: "\x00c"},
		"new, reloaded":       {at: page, before: func(d *Disk) error { return d.Reload("/f") }, cached: "bc", stored: "bc"},
		"rewritten, reloaded": {at: 1, before: func(d *Disk) error { return d.Reload("/f") }, cached: "bc", stored: "bc"},
	} {
		t.Run(name, func(t *testing.T) {
			d := NewDisk()
			f, err := d.Create("/f")
			if err := errors.Join(err, d.SyncDir("/")); err != nil {
				t.Fatal(err)
			}
			write := func(b string, at int64, failure error) {
				t.Helper()
				d.Before = func(op, path string) error {
					if op == "sync" {
						return failure
					}
					return nil
				}
				if _, err := f.WriteAt([]byte(b), at); err != nil || !errors.Is(f.Sync(), failure) {
					t.Fatalf("the write failed, or Sync did not return the injected result: %v", err)
				}
			}
			broken := errors.New("input/output error")
			write("a", 0, nil)
			write("b", tt.at, broken)
			d.Before = func(op, path string) error { return nil }
			if tt.before != nil {
				if err := tt.before(d); err != nil {
					t.Fatal(err)
				}
			}
			write("c", tt.at+1, nil)
			read := func(d *Disk) string {
				f, err := d.Open("/f")
				if err != nil {
					t.Fatal(err)
				}
				b := make([]byte, 2)
				if _, err := f.ReadAt(b, tt.at); err != nil {
					t.Fatal(err)
				}
				return string(b)
			}
			if got := read(d.Restart()); got != tt.cached {
				t.Errorf("a read returns %q, want %q", got, tt.cached)
			}
			if got := read(d.Crash(Everything)); got != tt.stored {
				t.Errorf("a crash leaves %q, want %q", got, tt.stored)
			}
		})
	}
}

// The next Sync reports the error of a background writeback, and the Sync after that succeeds.
func TestDiskFailedWriteback(t *testing.T) {
	d := NewDisk()
	f, err := d.Create("/f")
	if err != nil {
		t.Fatal(err)
	}
	if _, err := f.Write([]byte("a")); err != nil {
		t.Fatal(err)
	}
	d.FailWriteback(errors.New("no such device"))
	g, err := d.Restart().Open("/f")
	if err != nil {
		t.Fatal(err)
	}
	if first, second := g.Sync(), g.Sync(); !vfs.IsBroken(first) || second != nil {
		t.Errorf("two calls of Sync returned %v and %v, want a disk failure and nil", first, second)
	}
}

// Changing one copy of a file's content does not affect other copies, although the copies share
// memory.
func TestContentCopies(t *testing.T) {
	var c content
	c.apply(diskWrite{data: []byte("abcd")})
	cut, written := c.share(), c.share()
	cut.apply(diskWrite{at: 1, cut: true})
	cut.resize(3)
	written.apply(diskWrite{at: 1, data: []byte("x")})
	kept := c.share()
	c.apply(diskWrite{at: 3, data: []byte("yz")})
	for want, got := range map[string]content{"a\x00\x00": cut, "axcd": written, "abcd": kept, "abcyz": c} {
		if string(got.bytes) != want {
			t.Errorf("a copy contains %q, want %q", got.bytes, want)
		}
	}
}

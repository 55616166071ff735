package reserve

import (
	"bytes"
	"compress/flate"
	"errors"
	"syscall"
	"testing"

	"github.com/hashicorp/raft/internal/testkit/crashtest"
)

const size = 1000

// Give frees the reserved space on a full disk, even if an earlier process created the file that
// holds the space.
func TestRoom(t *testing.T) {
	d := crashtest.NewDisk()
	d.Room = 1 + size + 10 // crashtest.Disk.Room is the free space plus 1
	r := New(d, "/reserve", size)
	if r.Give() {
		t.Error("Give reports freed space before any was reserved")
	}
	if err := errors.Join(r.Keep(), r.Keep()); err != nil {
		t.Fatal(err)
	}
	write := func() error {
		f, err := d.Create("/other")
		if err != nil {
			return err
		}
		_, err = f.WriteAt(make([]byte, size), 0)
		return errors.Join(err, f.Close(), d.Remove("/other"))
	}
	if err := write(); !errors.Is(err, syscall.ENOSPC) {
		t.Fatalf("the disk is not full: %v", err)
	}
	later := New(d, "/reserve", size)
	if !later.Give() || later.Give() {
		t.Error("Give must free the space at the first call, and none at the second")
	}
	if err := write(); err != nil {
		t.Error(err)
	}
}

// GiveSome frees the reserved space piece by piece, and Keep reserves it again once the disk has
// enough.
func TestGiveSome(t *testing.T) {
	d := crashtest.NewDisk()
	d.Room = 1 + size
	r := New(d, "/reserve", size)
	if err := r.Keep(); err != nil {
		t.Fatal(err)
	}
	free := func(want int) {
		t.Helper()
		if d.Room != 1+want {
			t.Errorf("the disk has room for %d bytes, want %d", d.Room-1, want)
		}
	}
	free(0)
	if !r.GiveSome(size / 4) {
		t.Error("GiveSome freed no space")
	}
	free(size / 4)
	d.Room-- // another program takes one byte
	if err := r.Keep(); !errors.Is(err, syscall.ENOSPC) {
		t.Error(err)
	}
	free(size/4 - 1)
	d.Room++
	later := New(d, "/reserve", size)
	if err := later.Keep(); err != nil {
		t.Fatal(err)
	}
	free(0)
	for range 2 {
		if !later.GiveSome(size - 1) {
			t.Error("GiveSome did not free the remaining space")
		}
	}
	if later.GiveSome(1) {
		t.Error("GiveSome reports freed space although the reserve is empty")
	}
	free(size)
}

// If the file that reserves the space does not fit on the disk, Keep removes the partly written
// file. Give then has nothing to free.
func TestNoRoom(t *testing.T) {
	d := crashtest.NewDisk()
	d.Room = 1 + size/2
	r := New(d, "/reserve", size)
	if err := r.Keep(); !errors.Is(err, syscall.ENOSPC) {
		t.Error(err)
	}
	if entries, err := d.ReadDir("/"); len(entries) > 0 || err != nil || r.Give() {
		t.Errorf("the directory contains %v (error %v), want it empty and nothing to free", entries, err)
	}
}

// If the space is reserved by writing data to a file, that data is incompressible. The file
// therefore takes up its full size even on a file system that compresses.
func TestIsNotCompressible(t *testing.T) {
	fsys := crashtest.NewDisk()
	if err := New(fsys, "/reserve", size).Keep(); err != nil {
		t.Fatal(err)
	}
	f, err := fsys.Open("/reserve")
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	room := make([]byte, size)
	if _, err := f.ReadAt(room, 0); err != nil {
		t.Fatal(err)
	}
	var packed bytes.Buffer
	w, _ := flate.NewWriter(&packed, flate.BestSpeed)
	_, _ = w.Write(room)
	if err := w.Close(); err != nil || packed.Len() < size/2 {
		t.Errorf("of %d bytes compression leaves %d, %v", size, packed.Len(), err)
	}
}

// Whichever operation has failed, the space can be reserved and freed once the cause is gone.
func TestAfterPassingFault(t *testing.T) {
	for _, failing := range []string{"open", "write", "truncate", "close", "remove", "a deleted file"} {
		d := crashtest.NewDisk()
		r := New(d, "/reserve", size)
		if r.Keep() != nil || !r.GiveSome(size/2) {
			t.Fatal("the reserve does not work without a fault")
		}
		if failing == "a deleted file" && d.Remove("/reserve") != nil {
			t.Fatal("the file is missing")
		}
		withFault := func(call func()) {
			d.SetBefore(func(op, _ string) error { return map[string]error{failing: syscall.ENOSPC}[op] })
			call()
			d.SetBefore(func(_, _ string) error { return nil })
		}
		withFault(func() { _ = r.Keep() })
		if err := r.Keep(); err != nil || d.Used() != size {
			t.Errorf("%s: %d bytes are reserved: %v", failing, d.Used(), err)
		}
		withFault(func() { r.Give() })
		if r.Give(); d.Used() != 0 {
			t.Errorf("%s: %d bytes are not freed", failing, d.Used())
		}
	}
}

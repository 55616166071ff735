package hashi

import (
	"errors"
	"io/fs"
	"path/filepath"
	"syscall"

	"github.com/hashicorp/raft/bench/compare/load"
)

// A sample describes a node and its process at one moment. It can be sent as JSON.
type sample struct {
	Applied uint64 // The node has applied this many commands.
	Journal journal
	Needs   needs
}

// The type needs holds the memory and the disk space of one node, in bytes.
type needs struct {
	Resident  uint64 // This is the peak resident memory of the process so far.
	Anonymous uint64 // This is the resident memory that is not backed by files.
	Disk      uint64 // The node's directory occupies this much.
}

// max returns the greater of each of the values in a and b.
func (a needs) max(b needs) needs {
	return needs{max(a.Resident, b.Resident), max(a.Anonymous, b.Anonymous), max(a.Disk, b.Disk)}
}

// sample describes the node, which must keep a journal and be the only one in its process.
func (n *node) sample() (sample, error) {
	s := sample{Applied: n.machine.Count(), Journal: n.journaled.read()}
	var err error
	if s.Needs.Resident, s.Needs.Anonymous, err = load.Resident(); err != nil {
		return s, err
	}
	s.Needs.Disk, err = diskSpace(n.Dir)
	return s, err
}

// diskSpace returns the bytes that are allocated to the files below dir. Files may be deleted
// meanwhile.
func diskSpace(dir string) (bytes uint64, err error) {
	const blockSize = 512
	err = filepath.Walk(dir, func(_ string, info fs.FileInfo, err error) error {
		switch {
		case errors.Is(err, fs.ErrNotExist):
			return nil
		case err == nil:
			bytes += uint64(info.Sys().(*syscall.Stat_t).Blocks) * blockSize
		}
		return err
	})
	return bytes, err
}

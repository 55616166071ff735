package disks

import (
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net/rpc"
	"os"
	"os/signal"
	"sync"
	"syscall"

	"github.com/hanwen/go-fuse/v2/fs"
	"github.com/hanwen/go-fuse/v2/fuse"
)

// Rack serves the simulated disks through FUSE, in a process of its own. The tests call the methods
// of Rack and of each Disk through net/rpc.
type Rack struct {
	calls *rpc.Server

	mu    sync.Mutex
	slots map[string]slot // keyed by the path of the disk's image file
}

// A slot is a disk that is being served.
type slot struct {
	disk   *Disk
	server *fuse.Server
	dir    string // the FUSE mount point
}

// NewDisk describes a disk to serve.
type NewDisk struct {
	// Image is the file with the disk's content, and the name under which net/rpc knows the Disk.
	Image string

	Seed uint64
}

// none is the type for an RPC that takes no argument or returns no reply.
type none = struct{}

// serveRack answers calls until the test process has ended, cleanly or not, and then removes the
// disks that the tests have left behind.
func serveRack(conn io.ReadWriteCloser) {
	signal.Ignore(syscall.SIGHUP, syscall.SIGINT, syscall.SIGQUIT, syscall.SIGTERM, syscall.SIGPIPE)
	r := &Rack{calls: rpc.NewServer(), slots: map[string]slot{}}
	if err := r.calls.Register(r); err != nil {
		panic(err)
	}
	r.calls.ServeConn(conn)

	var removals sync.WaitGroup
	for _, s := range r.slots {
		removals.Go(func() {
			_ = s.disk.Repair(none{}, nil) // xfs retries some writes until they succeed
			if err := s.close(); err != nil {
				fmt.Fprintln(os.Stderr, err)
			}
		})
	}
	removals.Wait()
}

// Add starts serving a disk, and replies with the path at which other mount namespaces can open it.
func (r *Rack) Add(d NewDisk, path *string) error {
	s := slot{dir: d.Image + ".fuse"}
	if err := os.Mkdir(s.dir, 0o700); err != nil {
		return err
	}
	file, err := os.OpenFile(d.Image, os.O_RDWR, 0)
	if err != nil {
		return err
	}
	s.disk = &Disk{file: file, cached: map[int64][]byte{}, rng: rand.New(rand.NewPCG(d.Seed, 1))}

	// Avoid fs.Mount: it opens a file on the new mount, so this process would wait for its own FUSE
	// server.
	options := &fuse.MountOptions{DirectMountStrict: true, FsName: "disk", MaxWrite: maxFUSERequest}
	s.server, err = fuse.NewServer(fs.NewNodeFS(&directory{disk: s.disk}, &fs.Options{}), s.dir, options)
	if err != nil {
		return errors.Join(err, file.Close())
	}
	go s.server.Serve()

	r.mu.Lock()
	defer r.mu.Unlock()
	r.slots[d.Image] = s
	*path = fmt.Sprintf("/proc/%d/root%s/disk", os.Getpid(), s.dir)
	return r.calls.RegisterName(d.Image, s.disk)
}

// Remove stops serving a disk.
func (r *Rack) Remove(image string, _ *none) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	defer delete(r.slots, image)
	return r.slots[image].close()
}

// close waits until no loop device refers to the disk, and then releases the disk. The disk is
// still served during the wait.
func (s slot) close() error {
	err := unmount(s.dir)
	s.server.Wait()
	return errors.Join(err, s.disk.file.Close())
}

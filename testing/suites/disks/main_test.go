// Package disks tests crash recovery on real file systems. It runs the stores of this library,
// alone and in clusters, on disks that return I/O errors and lose power. A store must either have
// everything that it has acknowledged or refuse to open, and must open once its disk is repaired. A
// cluster must lose no acknowledged command. A history is one random sequence of calls and faults
// on a store.
//
// A disk is a loop device on a file that FUSE serves, which needs Linux and root. Like a real disk
// it caches writes until a flush, and a power cut loses a random part of the cache. The process
// that serves the disks is called the rack.
//
// A FUSE server that holds the last reference to a file system on its own disk deadlocks as it
// exits: the kernel unmounts that file system and waits for the server to answer. From then on
// sync(2) hangs on the whole machine until a reboot. The processes are arranged so that this cannot
// happen, whichever of them is killed:
//
//   - The rack serves all disks. It has its own mount namespace, in which no disk is ever mounted,
//     opens no loop device and starts no process. It exits only after the kernel has released every
//     disk. If it is killed, requests to its disks fail instead of waiting.
//   - The tests mount the disks in another namespace. When the last process there exits, the kernel
//     unmounts the file systems and then detaches their loop devices.
//   - Each store or node runs in a child of the tests, and dies with them.
//
// No arrangement protects against a bug in the kernel. Linux 6.18 has oopsed in about one of 60
// histories on xfs, which left a file system that could not be unmounted and a hanging sync(2). xfs
// therefore runs only with -xfs.
package disks

import (
	"errors"
	"flag"
	"fmt"
	"net/rpc"
	"os"
	"os/exec"
	"syscall"
	"testing"

	"github.com/hashicorp/raft/internal/testkit/need"
)

var (
	runs     = flag.Int("runs", 0, "random histories of each store on each file system")
	clusters = flag.Int("clusters", 0, "random histories of a cluster, for each store on each file system")
	seed     = flag.Uint64("seed", 1, "seed of the first history")
	xfs      = flag.Bool("xfs", false, "also run on xfs, which can crash the kernel")
)

// roleVariable is the environment variable that tells a process of this program which part it
// plays.
const (
	roleVariable = "DISKS_ROLE"
	roleRack     = "rack"
	roleTests    = "tests"
	roleStore    = "store"
)

// rack is the tests' RPC connection to the Rack, the process that serves the simulated disks.
var rack *rpc.Client

// errNoRack says why rack is nil.
var errNoRack error

func TestMain(m *testing.M) {
	switch os.Getenv(roleVariable) {
	case roleRack:
		serveRack(os.Stdin)
	case roleTests:
		rack = rpc.NewClient(os.Stdin)
		m.Run()
	case roleStore:
		serve()
	default:
		flag.Parse()
		if *runs == 0 && *clusters == 0 {
			errNoRack = errors.New("needs -runs or -clusters; make soak PART=disks sets both")
			m.Run()
			return
		}
		err := runRackAndTests()
		if _, ok := errors.AsType[*exec.ExitError](err); ok {
			fmt.Println(err)
			os.Exit(1)
		} else if err != nil {
			errNoRack = fmt.Errorf("needs root, FUSE and loop devices: %w", err)
			m.Run()
		}
	}
}

// needRack ends the test unless this process has a rack.
func needRack(t *testing.T) {
	t.Helper()
	if rack == nil {
		need.Missing(t, "disks", errNoRack)
	}
}

// runRackAndTests starts the disk server (Rack) and the test process, and waits for both. A socket
// on their standard input connects them.
func runRackAndTests() error {
	for _, device := range []string{"/dev/fuse", loopControl} {
		f, err := os.OpenFile(device, os.O_RDWR, 0)
		if err != nil {
			return err
		}
		f.Close()
	}
	ends, err := syscall.Socketpair(syscall.AF_UNIX, syscall.SOCK_STREAM|syscall.SOCK_CLOEXEC, 0)
	if err != nil {
		return err
	}
	server, err := startWithOwnMounts(roleRack, ends[0], syscall.SysProcAttr{Setsid: true})
	if err != nil {
		return err
	}
	tests, err := startWithOwnMounts(roleTests, ends[1], syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL})
	if err == nil {
		err = tests.Wait()
	}
	return errors.Join(err, server.Wait())
}

// startWithOwnMounts starts this program in a new mount namespace. The given socket is handed over
// to the new process.
func startWithOwnMounts(role string, socket int, attributes syscall.SysProcAttr) (*exec.Cmd, error) {
	conn := os.NewFile(uintptr(socket), role)
	defer conn.Close()
	attributes.Unshareflags = syscall.CLONE_NEWNS
	cmd := exec.Command(os.Args[0], os.Args[1:]...)
	cmd.Env = append(os.Environ(), roleVariable+"="+role)
	cmd.Stdin, cmd.Stdout, cmd.Stderr = conn, os.Stdout, os.Stderr
	cmd.SysProcAttr = &attributes
	return cmd, cmd.Start()
}

package disks

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

// A machine has a disk with a file system, and runs at most one process.
type machine struct {
	t       *testing.T
	system  string // the type of the file system
	image   string // the name under which the Rack, the disk server, knows this disk
	device  string // the path of the disk as a FUSE file
	dir     string // where the file system is mounted
	mounted bool
	process *process // nil if none runs
}

const diskSize = 320 << 20 // xfs needs at least 300 MiB

// fileSystems maps each file system type to the command that formats a file with it. ext4 is set to
// turn read-only after an error, as in common distributions. A remount makes ext4 writable again.
var fileSystems = map[string][]string{
	"ext4": {"mkfs.ext4", "-q", "-e", "remount-ro", "-E", "lazy_itable_init=0"},
	"xfs":  {"mkfs.xfs", "-q"},
}

// newMachine starts a machine with an empty file system.
func newMachine(t *testing.T, system string, seed uint64) *machine {
	t.Helper()
	needRack(t)
	m := &machine{t: t, system: system, image: filepath.Join(t.TempDir(), "image"), dir: t.TempDir()}
	must(t, errors.Join(os.WriteFile(m.image, nil, 0o600), os.Truncate(m.image, diskSize)))
	must(t, command(append(fileSystems[system], m.image)...))
	must(t, rack.Call("Rack.Add", NewDisk{Image: m.image, Seed: seed}, &m.device))
	t.Cleanup(func() {
		m.tellDisk("Repair")
		m.halt()
		must(t, rack.Call("Rack.Remove", m.image, nil))
	})
	must(t, m.boot())
	return m
}

// tellDisk calls a method of Disk that has neither argument nor reply.
func (m *machine) tellDisk(method string) {
	must(m.t, rack.Call(m.image+"."+method, none{}, nil))
}

func (m *machine) cutPowerAfter(calls int) {
	must(m.t, rack.Call(m.image+".CutPowerAfter", calls, nil))
}

func (m *machine) diskState() (state DiskState) {
	must(m.t, rack.Call(m.image+".State", none{}, &state))
	return state
}

// boot mounts the file system.
func (m *machine) boot() error {
	err := mount(m.device, m.dir, m.system)
	m.mounted = err == nil
	return err
}

// halt kills the process and unmounts the file system. The kernel writes back its cache, unless the
// disk fails those writes.
func (m *machine) halt() {
	m.kill()
	if m.mounted {
		must(m.t, unmount(m.dir))
		m.mounted = false
	}
}

// reboot unmounts the file system and mounts it again. If the mount fails, reboot ends the disk's
// injected faults. If the mount still fails, reboot repairs the file system.
func (m *machine) reboot() {
	m.t.Helper()
	m.halt()
	m.tellDisk("PowerOn")
	if m.boot() == nil {
		return
	}
	m.tellDisk("Repair")
	err := m.boot()
	if err != nil && m.system == "ext4" {
		m.t.Logf("%v; e2fsck says:\n%s", err, m.fsck())
		err = m.boot()
	}
	must(m.t, err)
}

// fsck repairs an ext4 file system, as a booting machine does, and returns the output of e2fsck. A
// repair can be needed because the superblock spans two sectors. If a power cut leaves only one of
// them written, the checksum is wrong and the kernel refuses to mount the file system.
func (m *machine) fsck() []byte {
	loop, err := attach(m.device)
	must(m.t, err)
	defer loop.Close()
	// The next mount shows whether it helped.
	report, _ := exec.Command("e2fsck", "-y", loop.Name()).CombinedOutput()
	return report
}

// start starts the machine's process.
func (m *machine) start() *process {
	var err error
	m.process, err = startProcess()
	must(m.t, err)
	return m.process
}

// kill ends the machine's process, if one runs.
func (m *machine) kill() {
	if m.process != nil {
		m.process.kill()
		m.process = nil
	}
}

// canWrite reports whether the file system still accepts writes. After some errors it refuses them
// until it is remounted.
func (m *machine) canWrite() bool {
	return command("dd", "if=/dev/zero", "of="+filepath.Join(m.dir, "probe"), "bs=4096", "count=1", "conv=fsync") == nil
}

func command(args ...string) error {
	if out, err := exec.Command(args[0], args[1:]...).CombinedOutput(); err != nil {
		return fmt.Errorf("%s: %w: %s", strings.Join(args, " "), err, out)
	}
	return nil
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

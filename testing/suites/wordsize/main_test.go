//go:build linux && (amd64 || 386)

package main

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
	"time"

	"github.com/hashicorp/raft/internal/testkit/child"
	"github.com/hashicorp/raft/internal/testkit/need"
)

var snapshotMiB = flag.Uint64("snapshot.mib", 0, "run TestMixedWordSizes with a snapshot of this size; TMPDIR needs room for three")

// A 32-bit and a 64-bit server form a cluster. The first sends the second a snapshot with an index
// of 16 digits. Then each program continues on the other's directory.
func TestMixedWordSizes(t *testing.T) {
	if *snapshotMiB == 0 {
		need.Missing(t, "wordsize", errors.New("needs -snapshot.mib, because it builds the library for two platforms"))
	}
	narrow, wide := build(t, "386"), build(t, "amd64")
	t.Run("386 sends", func(t *testing.T) { exchange(t, narrow, wide) })
	t.Run("amd64 sends", func(t *testing.T) { exchange(t, wide, narrow) })
}

func exchange(t *testing.T, first, second string) {
	size := *snapshotMiB << 20
	a, b := newServer(t), newServer(t)
	a.start(first)
	a.ask("grow 0")
	a.ask("restore")
	a.ask(fmt.Sprint("grow ", size))
	want := a.ask("snapshot")
	if want.Size != size || want.Index < 1e15 {
		t.Fatalf("the state is %+v, want %d bytes and an index of 16 digits", want, size)
	}
	b.start(second, a.address, b.address)
	b.expect(want)
	if received, _ := filepath.Glob(filepath.Join(b.dir, "snapshots", "*", "state.bin")); len(received) == 0 {
		t.Fatal("the second server has received no snapshot")
	}
	want = b.ask("grow 0") // This entry is only in the logs.
	a.expect(want)
	b.stop()
	a.stop()

	a.start(second, a.address, b.address)
	b.start(first, a.address, b.address)
	a.expect(want)
	b.expect(want)
	if want = a.ask("grow 0"); want.Commands != 4 {
		t.Errorf("the state is %+v, want 4 commands", want)
	}
	b.expect(want)
	b.stop()
	a.stop()
}

func build(t *testing.T, arch string) (program string) {
	program = filepath.Join(t.TempDir(), "server-"+arch)
	cmd := exec.Command("go", "build", "-o", program, ".")
	cmd.Env = append(os.Environ(), "GOARCH="+arch)
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("building for %s: %v\n%s", arch, err, out)
	}
	return program
}

// server is a directory and an address, and the process that currently uses them.
type server struct {
	t            *testing.T
	dir, address string

	cmd *exec.Cmd
	in  io.WriteCloser
	out *bufio.Reader
}

func newServer(t *testing.T) *server {
	s := &server{t: t, dir: t.TempDir()}
	var err error
	s.address, err = child.FreeAddr()
	s.must(err)
	return s
}

func (s *server) must(err error) {
	s.t.Helper()
	if err != nil {
		s.t.Fatalf("%s: %v", s.address, err)
	}
}

// start runs a program on the server's directory. A process that hangs is killed in the end.
func (s *server) start(program string, join ...string) {
	ctx, kill := context.WithTimeout(context.Background(), 5*time.Minute+time.Duration(*snapshotMiB)*time.Second)
	cmd, log := exec.CommandContext(ctx, program, append([]string{s.dir, s.address}, join...)...), new(bytes.Buffer)
	cmd.Stderr = log
	in, err := cmd.StdinPipe()
	s.must(err)
	out, err := cmd.StdoutPipe()
	s.must(err)
	s.cmd, s.in, s.out = cmd, in, bufio.NewReader(out)
	s.t.Cleanup(func() {
		kill()
		if _ = cmd.Wait(); s.t.Failed() {
			s.t.Logf("%s at %s:\n%s", filepath.Base(program), s.address, log)
		}
	})
	s.must(cmd.Start())
}

func (s *server) stop() {
	s.t.Helper()
	s.must(s.in.Close())
	s.must(s.cmd.Wait())
}

func (s *server) ask(line string) (answer state) {
	s.t.Helper()
	_, err := fmt.Fprintln(s.in, line)
	s.must(err)
	_, err = fmt.Fscanln(s.out, &answer.Commands, &answer.Index, &answer.Size)
	s.must(err)
	return answer
}

func (s *server) expect(want state) {
	s.t.Helper()
	if got := s.ask("read"); got != want {
		s.t.Fatalf("%s has the state %+v, want %+v", s.address, got, want)
	}
}

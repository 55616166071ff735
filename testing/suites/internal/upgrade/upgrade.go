//go:build unix

// Package upgrade runs clusters of a test's own command, built with the last release and with
// this checkout. The command lies in a folder of interop. Its arguments are a server's ID,
// directory, HTTP address and Raft address, and then the Raft addresses of all servers. The command
// must exit at the end of its standard input.
package upgrade

import (
	"context"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
	"time"

	"github.com/hashicorp/raft/internal/testkit/child"
	"github.com/hashicorp/raft/internal/testkit/need"
	"github.com/hashicorp/raft/testing/suites/internal/program"
	"github.com/hashicorp/raft/testing/suites/internal/suite"
)

const suites = "../.."

// Programs has the paths of the two builds, and of raftctl.
type Programs struct{ Released, Current, raftctl string }

// Build compiles the command in the working directory with both libraries. -short skips it.
func Build(t *testing.T) Programs {
	if testing.Short() {
		t.Skip("this test builds two releases and starts processes, so -short skips it")
	}
	ctx, dir := t.Context(), t.TempDir()
	if err := program.CheckRelease(ctx, suites, program.LastRelease); err != nil {
		need.Missing(t, need.History, err)
	}
	source, err := program.ReleaseSource(ctx, suites, program.LastRelease)
	Must(t, err)
	flags, err := program.ReleaseFlags(ctx, suites, source, dir)
	Must(t, err)
	build := func(command, name string, flags ...string) string {
		path, err := program.Build(ctx, command, filepath.Join(dir, name), false, flags...)
		Must(t, err)
		return path
	}
	return Programs{
		Released: build(".", "released", flags...),
		Current:  build(".", "current"),
		raftctl:  build(filepath.Join(suites, "../../cmd/raftctl"), "raftctl"),
	}
}

// Cluster is three servers, whose processes end with the test.
type Cluster struct {
	Programs
	Servers []*Server
	Join    []string

	t *testing.T
}

// Found starts the servers n1 to n3 with the last release.
func Found(t *testing.T, p Programs) *Cluster {
	c := Plan(t, p)
	for _, s := range c.Servers {
		c.Start(s, p.Released)
	}
	return c
}

// Plan returns a cluster whose servers have not been started.
func Plan(t *testing.T, p Programs) *Cluster {
	c := &Cluster{Programs: p, t: t, Join: child.FreeAddrs(t, 3)}
	for i, web := range child.FreeAddrs(t, len(c.Join)) {
		c.Servers = append(c.Servers, &Server{ID: fmt.Sprint("n", i+1), Dir: t.TempDir(), Web: web, Address: c.Join[i]})
	}
	return c
}

// Start gives a stopped server a new process, with further environment variables.
func (c *Cluster) Start(s *Server, binary string, env ...string) {
	cmd := exec.Command(binary, append([]string{s.ID, s.Dir, s.Web, s.Address}, c.Join...)...)
	cmd.Env, cmd.Stderr = append(os.Environ(), env...), c.t.Output()
	process, err := child.Start(cmd)
	Must(c.t, err)
	s.Process = process
	c.t.Cleanup(process.Kill)
}

// Raftctl runs a command with the addresses of all servers. The error includes the output.
func (c *Cluster) Raftctl(args ...string) error {
	if out, err := exec.CommandContext(c.t.Context(), c.raftctl, append(args, c.Join...)...).CombinedOutput(); err != nil {
		return fmt.Errorf("raftctl %v: %w: %s", args, err, out)
	}
	return nil
}

// Server is a member of a Cluster, and its latest process.
type Server struct {
	ID      string
	Process *child.Child

	Dir, Web, Address string
}

// Call posts a request to the server, and decodes the JSON of the response into result.
func (s *Server) Call(path string, result any) error {
	client := &http.Client{Timeout: 3 * time.Second}
	if err := suite.Call(context.Background(), client, http.MethodPost, "http://"+s.Web+path, nil, result); err != nil {
		return fmt.Errorf("%s: %w", s.ID, err)
	}
	return nil
}

// Await repeats a call until it succeeds, and returns its last error if the time is over before.
func Await(within time.Duration, try func() error) error {
	for end := time.Now().Add(within); ; time.Sleep(100 * time.Millisecond) {
		if err := try(); err == nil || time.Now().After(end) {
			return err
		}
	}
}

// Must ends the test if err is not nil.
func Must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

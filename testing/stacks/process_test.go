package stacks

import (
	"io"
	"log/slog"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/testkit/child"
	"github.com/hashicorp/raft/raftnode"
)

// runServer runs a server until its standard input ends.
func runServer(dir, address string, join []string) {
	logger := slog.New(slog.NewJSONHandler(os.Stdout, inUTC))
	if _, err := raftnode.Open(raftnode.Config{ID: address, Dir: dir, Advertise: address, Join: join, Logger: logger}, noise(0)); err != nil {
		panic(err)
	}
	_, _ = io.Copy(io.Discard, os.Stdin)
}

// Three processes whose logger formats its timestamps outlive ten kills of their leader. The dead
// server returns only after the next leader has logged its silence.
func TestProcessesOutliveKillsOfTheLeader(t *testing.T) {
	addresses, dirs := child.FreeAddrs(t, 3), []string{t.TempDir(), t.TempDir(), t.TempDir()}
	var log text
	var servers [3]*child.Child
	start := func(i int) {
		cmd := commandAs("server", append([]string{dirs[i], addresses[i]}, addresses...)...)
		cmd.Stdout, cmd.Stderr = &log, t.Output()
		server, err := child.Start(cmd)
		must(t, err)
		t.Cleanup(server.Kill)
		servers[i] = server
	}
	for i := range servers {
		start(i)
	}
	trans, err := raft.NewTCPTransport("127.0.0.1:0", nil, 1, time.Second, io.Discard)
	must(t, err)
	defer trans.Close()
	// holds reports whether a condition holds, and ends the test if a server has crashed.
	holds := func(condition func() bool) func() bool {
		return func() bool {
			if i := slices.IndexFunc(servers[:], func(s *child.Child) bool { return s.Crashed() != nil }); i >= 0 {
				t.Fatalf("the server at %s has crashed", addresses[i])
			}
			return condition()
		}
	}
	isWell := func() bool {
		return commandAs("raftctl", append([]string{"status", "-restart", addresses[2]}, addresses...)...).Run() == nil
	}
	for range 10 {
		await(t, "any server may stop", holds(isWell))
		leader := slices.IndexFunc(addresses, func(address string) bool {
			s, err := raft.AskStatus(t.Context(), trans, raft.ServerAddress(address))
			return err == nil && s.Role == raft.RoleLeader
		})
		if leader < 0 {
			t.Fatal("no server leads")
		}
		before := len(log.String())
		servers[leader].Kill()
		await(t, "the next leader misses the last", holds(func() bool { return strings.Contains(log.String()[before:], `"msg":"failed to contact"`) }))
		start(leader)
	}
	await(t, "any server may stop", holds(isWell))
	for line := range strings.Lines(log.String()) {
		checkLine(t, line)
	}
}

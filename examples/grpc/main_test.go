package main

import (
	"context"
	"fmt"
	"io"
	"os"
	"os/exec"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/hashicorp/raft/examples/grpc/leader"
	pb "github.com/hashicorp/raft/examples/grpc/ticketspb"
	"github.com/hashicorp/raft/internal/testkit/child"
)

// asCommand is the environment variable that makes the test binary run main, so that the test can
// start servers as child processes.
const asCommand = "TICKETS_COMMAND"

func TestMain(m *testing.M) {
	if os.Getenv(asCommand) == "" {
		os.Exit(m.Run())
	}
	go func() {
		// Standard input is a pipe from the test, so the child exits when the test does, even if
		// the test is killed.
		io.Copy(io.Discard, os.Stdin)
		os.Exit(1)
	}()
	main()
}

// start runs the example program with args in a child process. The process is killed when the test
// ends.
func start(t *testing.T, stdout io.Writer, args ...string) *exec.Cmd {
	t.Helper()
	cmd := exec.Command(os.Args[0], args...)
	// Without the GORACE setting, each child would take a second to exit.
	cmd.Env = append(os.Environ(), asCommand+"=1", "GORACE=atexit_sleep_ms=0")
	cmd.Stdout, cmd.Stderr = stdout, t.Output()
	if _, err := cmd.StdinPipe(); err != nil {
		t.Fatal(err)
	}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { kill(cmd) })
	return cmd
}

func kill(cmd *exec.Cmd) {
	cmd.Process.Kill()
	cmd.Wait()
}

// TestFailover kills and restarts each server in turn, including the leader, while clients take
// tickets. It checks that every ticket is given out exactly once.
func TestFailover(t *testing.T) {
	addresses := child.FreeAddrs(t, 3)
	var cluster []string
	for i := range addresses {
		cluster = append(cluster, fmt.Sprintf("n%d=%s", i+1, addresses[i]))
	}
	flags := []string{"-cluster", strings.Join(cluster, ","), "-data", t.TempDir()}
	serve := func(i int) *exec.Cmd { return start(t, t.Output(), append(flags, "-serve", fmt.Sprint("n", i+1))...) }
	var servers []*exec.Cmd
	for i := range addresses {
		servers = append(servers, serve(i))
	}

	conn := leader.NewConn(addresses, grpc.WithTransportCredentials(insecure.NewCredentials()))
	defer conn.Close()
	client := pb.NewTicketsClient(conn)
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	const (
		clients = 4
		each    = 100 // the number of tickets that each client takes
	)
	taken := make(chan uint64)
	for c := range clients {
		go func() {
			for i := range each {
				ticket, err := client.Take(ctx, &pb.TakeRequest{RequestId: fmt.Sprint(c, "/", i)})
				if err != nil {
					t.Error(err)
				}
				taken <- ticket.GetNumber()
			}
		}()
	}
	var got, want []uint64
	for n := range clients * each {
		got, want = append(got, <-taken), append(want, uint64(n+1))
		if i := n / each; n%each == each/2 && i < len(servers) {
			kill(servers[i])
			servers[i] = serve(i)
		}
	}
	slices.Sort(got)
	if !slices.Equal(got, want) {
		t.Errorf("the clients got the tickets %d, want each from 1 to %d once", got, len(want))
	}
	var out strings.Builder
	err := start(t, &out, append(flags, "-take", "2")...).Wait()
	next := len(want) + 1
	says := fmt.Sprintf("ticket %d\nticket %d\ntaken so far: %d\n", next, next+1, next+1)
	if err != nil || out.String() != says {
		t.Errorf("the client prints %q with the error %v, want %q", &out, err, says)
	}
	for i, server := range servers {
		if err := server.Process.Signal(syscall.SIGTERM); err != nil {
			t.Error(err)
		}
		if err := server.Wait(); err != nil {
			t.Errorf("n%d does not exit cleanly after SIGTERM: %v", i+1, err)
		}
	}
}

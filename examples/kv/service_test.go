package main

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"strings"
	"sync"
	"testing"
	"time"
)

const patience = 20 * time.Second

// testConfig returns the configuration of a node on free ports, with short timeouts.
func testConfig(t *testing.T, id string) config {
	t.Helper()
	c, err := parseConfig([]string{
		"-id", id, "-data", t.TempDir(), "-raft-addr", "127.0.0.1:0", "-http-addr", "127.0.0.1:0",
		"-heartbeat-timeout", "500ms", "-election-timeout", "500ms", "-request-timeout", "5s",
		"-snapshot-interval", "100ms", "-max-value", "100000", "-max-inflight", "1000000",
	}, io.Discard)
	if err != nil {
		t.Fatal(err)
	}
	return c
}

// testNode is a running service with helper methods that send HTTP requests to it.
type testNode struct {
	*service
	t    *testing.T
	url  string
	stop func()
}

func startTestNode(t *testing.T, conf config) *testNode {
	t.Helper()
	s, err := startService(t.Context(), conf, slog.New(slog.NewTextHandler(t.Output(), nil)))
	if err != nil {
		t.Fatal(err)
	}
	stop := sync.OnceFunc(func() {
		if err := s.stop(); err != nil {
			t.Errorf("stopping %s: %v", conf.id, err)
		}
	})
	t.Cleanup(stop)
	return &testNode{service: s, t: t, url: "http://" + s.addr.String(), stop: stop}
}

// startNode starts a single-node cluster.
func startNode(t *testing.T) *testNode {
	t.Helper()
	return startTestNode(t, testConfig(t, "n1"))
}

func waitFor(t *testing.T, what string, ok func() bool) {
	t.Helper()
	for end := time.Now().Add(patience); !ok(); time.Sleep(5 * time.Millisecond) {
		if time.Now().After(end) {
			t.Fatalf("timed out waiting for: %s", what)
		}
	}
}

// do sends a request and returns status code, body and header. It does not
// follow redirects.
func (n *testNode) do(method, path, body string) (int, string, http.Header) {
	n.t.Helper()
	req, err := http.NewRequest(method, n.url+path, strings.NewReader(body))
	if err != nil {
		n.t.Fatal(err)
	}
	return n.send(req)
}

func (n *testNode) send(req *http.Request) (int, string, http.Header) {
	n.t.Helper()
	resp, err := http.DefaultTransport.RoundTrip(req)
	if err != nil {
		n.t.Fatal(err)
	}
	defer resp.Body.Close()
	b, err := io.ReadAll(resp.Body)
	if err != nil {
		n.t.Fatal(err)
	}
	return resp.StatusCode, string(b), resp.Header
}

// must fails the test unless the response has the given status code. It retries after a 503, as
// clients do, because the leader may change on a busy machine.
func (n *testNode) must(code int, method, path, body string) (text string) {
	n.t.Helper()
	var got int
	for end := time.Now().Add(patience); time.Now().Before(end); time.Sleep(5 * time.Millisecond) {
		if got, text, _ = n.do(method, path, body); got != http.StatusServiceUnavailable {
			break
		}
	}
	if got != code {
		n.t.Fatalf("%s %s on %s: %d %s, want %d", method, path, n.conf.id, got, text, code)
	}
	return text
}

func (n *testNode) statusOf() (st status) {
	n.t.Helper()
	if err := json.Unmarshal([]byte(n.must(200, "GET", "/status", "")), &st); err != nil {
		n.t.Fatal(err)
	}
	return st
}

func TestRunExitCodes(t *testing.T) {
	busy, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer busy.Close()
	for _, tt := range []struct {
		name, args string
		want       int
	}{
		{"help", "-help", 0},
		{"mistake", "-id n1", exitUsage},
		{"port in use", "-id n1 -data " + t.TempDir() + " -http-addr " + busy.Addr().String(), exitFailed},
		{"raft port in use", "-id n1 -data " + t.TempDir() + " -http-addr 127.0.0.1:0 -raft-addr " + busy.Addr().String(), exitFailed},
		{"standard input ends", "-id n1 -data " + t.TempDir() + " -http-addr 127.0.0.1:0 -raft-addr 127.0.0.1:0 -stop-on-eof", 0},
	} {
		var out bytes.Buffer
		if got := run(t.Context(), strings.Fields(tt.args), strings.NewReader(""), &out); got != tt.want {
			t.Errorf("%s: exit code %d, want %d\n%s", tt.name, got, tt.want, &out)
		}
	}
}

// A node that was stopped cleanly restarts with all its keys, and does not count its own snapshot
// as one received from a leader.
func TestRestart(t *testing.T) {
	conf := testConfig(t, "n1")
	conf.raft.SnapshotThreshold, conf.raft.TrailingLogs = 10, 1
	n := startTestNode(t, conf)
	for i := range 30 {
		n.must(http.StatusNoContent, "PUT", fmt.Sprint("/kv/", i), fmt.Sprint("value ", i))
	}
	waitFor(t, "a snapshot", func() bool { return n.statusOf().SnapshotIndex > 0 })
	n.stop()

	n = startTestNode(t, conf)
	if got := n.must(http.StatusOK, "GET", "/kv/29", ""); got != "value 29" {
		t.Errorf("after the restart the value is %q, want \"value 29\"", got)
	}
	if st := n.statusOf(); st.Keys != 30 || st.SnapshotsInstalled != 0 {
		t.Errorf("the status is %+v, want 30 keys and no installed snapshot", st)
	}
}

// wait returns an error if the Raft node stops while the service is running.
func TestServiceFailsWithRaft(t *testing.T) {
	n := startNode(t)
	if err := n.node.Raft.Shutdown().Error(); err != nil {
		t.Fatal(err)
	}
	if err := n.wait(t.Context()); err == nil || !strings.Contains(err.Error(), "raft has stopped") {
		t.Errorf("the service ended with %v", err)
	}
}

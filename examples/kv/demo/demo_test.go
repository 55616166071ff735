package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

// tree makes a directory with n small files below src, and one large file outside src.
func tree(t *testing.T, n int) string {
	t.Helper()
	root := t.TempDir()
	for i := range n {
		writeFile(t, filepath.Join(root, "src", fmt.Sprint(i%7), fmt.Sprint(i)), strings.Repeat("x", i*i%5000))
	}
	writeFile(t, filepath.Join(root, "bin", "big"), strings.Repeat("0123456789", 100_000))
	return root
}

func writeFile(t *testing.T, path, content string) {
	t.Helper()
	if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(path, []byte(content), 0o644); err != nil {
		t.Fatal(err)
	}
}

// watcher collects the demo's output, and calls see with each line.
type watcher struct {
	bytes.Buffer
	mu  sync.Mutex
	see func(line string)
}

func (w *watcher) Write(b []byte) (int, error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.see != nil {
		w.see(string(b))
	}
	return w.Buffer.Write(b)
}

// The whole demo passes on a small directory tree, and cleans up afterwards.
func TestDemo(t *testing.T) {
	if testing.Short() {
		t.Skip("this test starts three processes, so -short skips it")
	}
	t.Setenv("TMPDIR", t.TempDir())
	var out watcher
	code := run(t.Context(), []string{"-root", tree(t, 1000), "-min-keys", "1001", "-min-bytes", "1000000"}, &out, &out)
	if code != 0 {
		t.Errorf("exit code %d\n%s", code, &out)
	}
	for _, want := range []string{"1,001 of 1,001 acknowledged keys", "the longest wait of any client", "snapshots installed: 1", "PASSED"} {
		if !strings.Contains(out.String(), want) {
			t.Errorf("the output does not say %q\n%s", want, &out)
		}
	}
	checkCleanedUp(t, out.String(), 3, 0)
}

func TestDemoWithFewFiles(t *testing.T) {
	t.Setenv("TMPDIR", t.TempDir())
	var out watcher
	if code := run(t.Context(), []string{"-root", tree(t, 1)}, &out, &out); code != 0 {
		t.Errorf("exit code %d\n%s", code, &out)
	}
}

// A demo that ends early fails, and leaves no process and no data behind. The nodes' logs are kept,
// unless the user has interrupted the demo.
func TestDemoEndsEarly(t *testing.T) {
	if testing.Short() {
		t.Skip("this test starts three processes, so -short skips it")
	}
	for _, tt := range []struct {
		name, why   string
		nodes, logs int
	}{
		{"interrupted", "interrupted: context canceled", 3, 0},
		{"node ends", "node n", 3, 3},
	} {
		t.Run(tt.name, func(t *testing.T) {
			t.Setenv("TMPDIR", t.TempDir())
			ctx, interrupt := context.WithCancel(t.Context())
			defer interrupt()
			var out watcher
			out.see = func(line string) {
				if !strings.Contains(line, "Load everything") {
					return
				}
				switch tt.name {
				case "interrupted":
					interrupt()
				case "node ends":
					removeLeader(t, out.Buffer.String())
				}
			}
			args := []string{"-root", tree(t, 500), "-min-keys", "1", "-min-bytes", "1"}
			if code := run(ctx, args, &out, &out); code != 1 {
				t.Errorf("the exit code is %d, want 1", code)
			}
			if !strings.Contains(out.String(), "FAILED: "+tt.why) {
				t.Errorf("the output does not say %q\n%s", tt.why, &out)
			}
			checkCleanedUp(t, out.String(), tt.nodes, tt.logs)
		})
	}
}

// The time limit does not cover the build, and too few files are refused with advice.
func TestDemoFailsAfterTheBuild(t *testing.T) {
	for want, args := range map[string][]string{
		"FAILED: not done after 1ns": {"-root", tree(t, 500), "-timeout", "1ns"},
		"name another -root":         {"-root", t.TempDir()},
	} {
		t.Setenv("TMPDIR", t.TempDir())
		var out watcher
		code := run(t.Context(), args, &out, &out)
		if text := out.String(); code != 1 || !strings.Contains(text, "2. Collect") || !strings.Contains(text, want) {
			t.Errorf("exit code %d, want 1 and %q after the build:\n%s", code, want, text)
		}
		started := len(servesAt.FindAllString(out.String(), -1)) // the nodes may start before the limit is noticed
		checkCleanedUp(t, out.String(), started, started)
	}
}

var servesAt = regexp.MustCompile(`serves http://(\S+)`)

// removeLeader removes the leader from the cluster, which makes the leader's process exit.
func removeLeader(t *testing.T, out string) {
	var addrs []string
	for _, match := range servesAt.FindAllStringSubmatch(out, -1) {
		addrs = append(addrs, match[1])
	}
	c := newClient(addrs, 1)
	_, err := c.retry(t.Context(), 0, func(ctx context.Context, addr string) ([]byte, error) {
		st, err := c.status(ctx, addr)
		if err != nil || st.State != "Leader" {
			return nil, fmt.Errorf("%s is a %s (%v)", addr, st.State, err)
		}
		return c.do(ctx, http.MethodDelete, fmt.Sprintf("http://%s/cluster/%s", addr, st.ID), nil)
	})
	if err != nil {
		t.Error(err)
	}
}

// checkCleanedUp checks that the demo has cleaned up. The demo must have started the given number
// of nodes, and none of them may still accept connections. Only log files may remain, and logs is
// their expected number.
func checkCleanedUp(t *testing.T, out string, started, logs int) {
	t.Helper()
	nodes := servesAt.FindAllStringSubmatch(out, -1)
	if len(nodes) != started {
		t.Errorf("the output names %d nodes, want %d:\n%s", len(nodes), started, out)
	}
	for _, n := range nodes {
		if conn, err := net.Dial("tcp", n[1]); err == nil {
			conn.Close()
			t.Errorf("a node still serves %s", n[1])
		}
	}
	var left []string
	filepath.Walk(os.Getenv("TMPDIR"), func(path string, info os.FileInfo, err error) error {
		if err == nil && info.Mode().IsRegular() {
			left = append(left, path)
		}
		return err
	})
	kept := 0
	for _, path := range left {
		if strings.HasSuffix(path, ".log") && strings.Contains(out, path) {
			kept++
		}
	}
	if kept != logs || len(left) != logs {
		t.Errorf("left behind: %q, want %d logs that the output names", left, logs)
	}
}

func TestCollect(t *testing.T) {
	root := tree(t, 50)
	for _, tt := range []struct {
		minKeys  int
		minBytes int64
		want     int // the number of files
	}{
		{1, 1, 50},  // all files of src are taken
		{51, 1, 51}, // src has only 50 files, so one more comes from another directory
		{1, 1_000_000, 51},
		{52, 1, 51}, // a Go without its own tests has fewer files than the default
		{1, 10_000_000, 51},
	} {
		items, err := collect(root, tt.minKeys, tt.minBytes)
		if len(items) != tt.want || err != nil {
			t.Errorf("%d keys, %d bytes: %d items, error %v; want %d", tt.minKeys, tt.minBytes, len(items), err, tt.want)
		}
	}
}

// fakeNode starts an HTTP server that serves every request with answer, and counts the requests.
func fakeNode(t *testing.T, answer http.HandlerFunc) (addr string, requests *atomic.Int64) {
	t.Helper()
	requests = new(atomic.Int64)
	s := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		requests.Add(1)
		answer(w, r)
	}))
	t.Cleanup(s.Close)
	return strings.TrimPrefix(s.URL, "http://"), requests
}

func TestClientRetries(t *testing.T) {
	good, _ := fakeNode(t, func(w http.ResponseWriter, r *http.Request) { w.WriteHeader(204) })
	busy, tried := fakeNode(t, func(w http.ResponseWriter, r *http.Request) {
		w.WriteHeader(503)
		io.WriteString(w, `{"outcome":"unknown"}`)
	})
	wrong, _ := fakeNode(t, func(w http.ResponseWriter, r *http.Request) { w.WriteHeader(400) })
	dead := "127.0.0.1:1"

	c := newClient([]string{dead, busy, good}, 1)
	if err := c.put(t.Context(), 0, "k", nil); err != nil {
		t.Error(err)
	}
	if tried.Load() != 1 || c.retries.Load() != 2 || c.unknown.Load() != 1 {
		t.Errorf("tried %d, retries %d, unknown %d; want 1, 2, 1", tried.Load(), c.retries.Load(), c.unknown.Load())
	}
	if err := c.put(t.Context(), 1, "k", nil); err != nil || tried.Load() != 1 {
		t.Errorf("the next request has begun at the node that failed last: error %v", err)
	}
	if err := newClient([]string{wrong, good}, 1).put(t.Context(), 0, "k", nil); !errors.Is(err, errWrong) {
		t.Errorf("after a response with status 400, put returns %v, want errWrong", err)
	}
	ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
	defer cancel()
	if err := newClient([]string{dead}, 1).put(ctx, 0, "k", nil); err == nil {
		t.Error("put succeeds although no node is running")
	}
}

// readBack detects an acknowledged value that is lost, changed or truncated.
func TestReadBackFindsLoss(t *testing.T) {
	for name, answer := range map[string]http.HandlerFunc{
		"lost":    func(w http.ResponseWriter, r *http.Request) { w.WriteHeader(404) },
		"changed": func(w http.ResponseWriter, r *http.Request) { io.WriteString(w, "other") },
		"cut":     func(w http.ResponseWriter, r *http.Request) { io.WriteString(w, "content"[:3]) },
		"":        func(w http.ResponseWriter, r *http.Request) { io.WriteString(w, "content") },
	} {
		addr, _ := fakeNode(t, answer)
		d := &demo{opts: options{clients: 2}, out: newPrinter(io.Discard), client: newClient([]string{addr}, 2)}
		d.items = []item{{key: "a"}, {key: "b"}}
		d.load = newLoad(2)
		d.load.ack(1, []byte("content"), time.Now())
		if err := d.readBack(t.Context()); (err == nil) != (name == "") {
			t.Errorf("%q: error %v", name, err)
		}
	}
}

// The longest wait counts a write that was under way at the kill, even if a later one overtakes it.
func TestWaitAcrossKill(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := newLoad(2)
		endEarlier := l.timeWrite()
		time.Sleep(time.Hour)
		endEarlier()

		endSlowest := l.timeWrite()
		l.killed.Store(time.Now().UnixNano())
		time.Sleep(time.Second)
		l.ack(0, nil, time.Now())
		if _, isKnown := l.waitAcrossKill(); isKnown {
			t.Error("the longest wait is known while a write is still under way")
		}
		defer l.timeWrite()() // a later write does not count
		time.Sleep(time.Second)
		endSlowest()
		if longest, isKnown := l.waitAcrossKill(); longest != 2*time.Second || !isKnown {
			t.Errorf("got %v, %t; want 2s, true", longest, isKnown)
		}
	})
}

func TestCompareFindsDifference(t *testing.T) {
	for _, tt := range []struct {
		third string
		keys  int
		ok    bool
	}{{"aa", 5, true}, {"bb", 5, false}, {"aa", 4, false}} {
		d := &demo{out: newPrinter(io.Discard), items: make([]item, 5)}
		var addrs []string
		for _, hash := range []string{"aa", "aa", tt.third} {
			addr, _ := fakeNode(t, func(w http.ResponseWriter, r *http.Request) {
				fmt.Fprintf(w, `{"state":"Leader","term":1,"keys":%d,"hash_index":7,"hash":%q}`, tt.keys, hash)
			})
			addrs = append(addrs, addr)
			d.nodes = append(d.nodes, &process{httpAddr: addr})
		}
		d.client = newClient(addrs, 1)
		if err := d.compare(t.Context()); (err == nil) != tt.ok {
			t.Errorf("%+v: error %v", tt, err)
		}
	}
}

func TestEach(t *testing.T) {
	var sum atomic.Int64
	if err := each(t.Context(), 3, 100, func(_ context.Context, i int) error { sum.Add(int64(i)); return nil }); err != nil || sum.Load() != 4950 {
		t.Errorf("sum %d, error %v", sum.Load(), err)
	}
	errTen := errors.New("ten")
	var done atomic.Int64
	err := each(t.Context(), 3, 1_000_000, func(ctx context.Context, i int) error {
		done.Add(1)
		if i == 10 {
			return errTen
		}
		return ctx.Err()
	})
	if !errors.Is(err, errTen) || done.Load() == 1_000_000 {
		t.Errorf("error %v after %d calls", err, done.Load())
	}
}

func TestCount(t *testing.T) {
	for n, want := range map[int]string{0: "0", 999: "999", 1000: "1,000", 1234567: "1,234,567"} {
		if got := count(n); got != want {
			t.Errorf("%d: %q, want %q", n, got, want)
		}
	}
}

func TestOptions(t *testing.T) {
	for args, want := range map[string]int{"-help": 0, "-clients 0": 2, "-no-such": 2, "extra": 2} {
		if got := run(t.Context(), strings.Fields(args), io.Discard, io.Discard); got != want {
			t.Errorf("%q: exit code %d, want %d", args, got, want)
		}
	}
}

//go:build unix

package main

import (
	"cmp"
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/hashicorp/raft/internal/testkit/child"
	"github.com/hashicorp/raft/internal/testkit/need"
	"github.com/hashicorp/raft/raftadmin"
)

var duration = flag.Duration("duration", 0, "how long TestProcesses keeps killing servers; 0 kills a few")

// The test binary also serves as the released server and as raftctl.
func TestMain(m *testing.M) {
	switch os.Getenv("LOCKS_TEST_ROLE") {
	case "server":
		go func() { _, _ = io.Copy(io.Discard, os.Stdin); os.Exit(1) }() // The test has died.
		main()
	case "raftctl":
		os.Exit(raftadmin.Main(os.Args[1:]))
	default:
		os.Exit(m.Run())
	}
}

// Ten clients contend for three locks on three processes, through kills, a rolling upgrade, a
// backup and a restore.
func TestProcesses(t *testing.T) {
	need.Slow(t)
	c := startProcesses(t)
	next := buildNextVersion(t)
	h := &history{}
	ctx, cancel := context.WithCancel(t.Context())
	var clients sync.WaitGroup
	defer clients.Wait()
	defer cancel()
	for i := range 10 {
		clients.Go(func() { c.contend(ctx, h, fmt.Sprint("client", i)) })
	}
	kill := func() {
		for end := time.Now().Add(*duration / 3); ; {
			c.awaitLeases(h, 10)
			i := c.kills % 3
			c.servers[i].Kill()
			c.kills++
			c.awaitLeases(h, 10)
			if c.start(i); time.Now().After(end) {
				return
			}
		}
	}

	kill()
	backup := filepath.Join(c.dir, "backup")
	c.raftctl("backup", backup)
	for i := range c.servers {
		if _, status := c.request(ctx, 0, "POST", "/locks/spare/break", ""); status == http.StatusOK {
			t.Fatalf("the new command was applied after %d upgrades", i)
		}
		c.stop(i)
		c.binaries[i] = next
		c.start(i)
		c.awaitLeases(h, 10)
		c.raftctl("compare")
	}
	c.expectBroken(1)
	kill()
	c.raftctl("compare")

	c.raftctl("restore", "-yes", backup)
	c.expectBroken(1) // The backup is older than the field.
	kill()
	c.awaitLeases(h, 10)
	c.raftctl("compare")

	cancel()
	clients.Wait()
	h.check(t)
	t.Logf("%d leases, %d kills", len(h.leases), c.kills)
}

// nextVersion lists the edits of the source that add a command, its route, and a field.
var nextVersion = []struct{ file, old, new string }{
	{"locks.go", "Release{}},\n", "Release{}},\nraftstate.Commands{\"break\": Break{}},\n"},
	{"locks.go", "type State struct {\n", `type Break struct{ Lock string }

		func (c Break) Apply(s *State, tx *raftstate.Tx) (Lease, error) {
			s.Leases.Delete(c.Lock)
			tx.Cancel(c.Lock)
			s.Broken++
			return Lease{Token: s.Broken}, nil
		}

		type State struct {
			Broken uint64
		`},
	{"routes.go", "\treturn mux\n", `mux.Handle("POST /locks/{lock}/break", handler(func(r *http.Request) (Lease, error) {
			return a.call(r, Break{r.PathValue("lock")})
		}))
		return mux
		`},
	{"main.go", "\tflag.Parse()\n", "flag.Parse()\ngo func() { os.Stdin.Read(make([]byte, 1)); os.Exit(1) }()\n"},
}

// buildNextVersion returns the path of a server with the edits of nextVersion.
func buildNextVersion(t *testing.T) string {
	dir, edited := t.TempDir(), map[string]string{}
	for _, edit := range nextVersion {
		source, err := os.ReadFile(cmp.Or(edited[edit.file], edit.file))
		if err != nil || !strings.Contains(string(source), edit.old) {
			t.Fatalf("%s lacks %q: %v", edit.file, edit.old, err)
		}
		edited[edit.file] = filepath.Join(dir, edit.file)
		must(t, os.WriteFile(edited[edit.file], []byte(strings.Replace(string(source), edit.old, edit.new, 1)), 0o600))
	}
	overlay, err := json.Marshal(map[string]any{"Replace": edited})
	must(t, err)
	path, binary := filepath.Join(dir, "overlay.json"), filepath.Join(dir, "locks")
	must(t, os.WriteFile(path, overlay, 0o600))
	if out, err := exec.Command("go", "build", "-buildvcs=false", "-ldflags=-w", "-overlay", path, "-o", binary, ".").CombinedOutput(); err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
	return binary
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// processes is a cluster of three servers.
type processes struct {
	t                   *testing.T
	dir, self           string
	web, raft, binaries [3]string
	servers             [3]*child.Child
	client              http.Client
	kills               int
}

func startProcesses(t *testing.T) *processes {
	self, err := os.Executable()
	must(t, err)
	c := &processes{t: t, dir: t.TempDir(), self: self, binaries: [3]string{self, self, self}}
	c.client.Transport = &http.Transport{MaxIdleConnsPerHost: 10}
	must(t, os.WriteFile(filepath.Join(c.dir, "token"), []byte("secret"), 0o600))
	for i := range c.servers {
		c.web[i], err = child.FreeAddr()
		must(t, err)
		c.raft[i], err = child.FreeAddr()
		must(t, err)
	}
	for i := range c.servers {
		c.launch(i)
	}
	return c
}

func (c *processes) launch(i int) {
	dir := filepath.Join(c.dir, fmt.Sprint(i))
	log, err := os.CreateTemp(c.dir, "log")
	must(c.t, err)
	defer log.Close()
	cmd := exec.Command(c.binaries[i], append([]string{"-dir", dir, "-http", c.web[i], "-raft", c.raft[i]}, c.raft[:]...)...)
	cmd.Env, cmd.Stderr = append(os.Environ(), "LOCKS_TEST_ROLE=server", "LOCKS_ADMIN_TOKEN=secret"), log
	server, err := child.Start(cmd)
	must(c.t, err)
	c.servers[i] = server
	c.t.Cleanup(func() {
		if server.Kill(); c.t.Failed() {
			text, _ := os.ReadFile(log.Name())
			c.t.Logf("the end of a log of server %d:\n%s", i, text[max(0, len(text)-2000):])
		}
	})
}

// start starts a server, and waits until it has caught up.
func (c *processes) start(i int) {
	c.launch(i)
	c.await("a read on the started server", func() bool {
		_, status := c.request(c.t.Context(), i, "GET", "/locks/spare", "")
		return status == http.StatusOK
	})
}

// stop shuts a server down, and expects a clean exit.
func (c *processes) stop(i int) {
	must(c.t, c.servers[i].Signal(syscall.SIGTERM))
	<-c.servers[i].Exited()
	if state := c.servers[i].Crashed(); !state.Success() {
		c.t.Fatalf("server %d has ended with %v", i, state)
	}
}

func (c *processes) await(what string, isDone func() bool) {
	c.t.Helper()
	for end := time.Now().Add(2 * time.Minute); !isDone(); time.Sleep(child.PollInterval) {
		if time.Now().After(end) {
			c.t.Fatalf("timed out waiting for %s", what)
		}
	}
}

func (c *processes) awaitLeases(h *history, more int) {
	c.t.Helper()
	want := h.count() + more
	c.await("more leases", func() bool { return h.count() >= want })
}

// expectBroken calls the next version's command, which returns the next version's field.
func (c *processes) expectBroken(want uint64) {
	c.t.Helper()
	if lease, status := c.insist(c.t.Context(), "POST", "/locks/spare/break"); status != http.StatusOK || lease.Token != want {
		c.t.Fatalf("the new command got the status %d and the count %d, want %d", status, lease.Token, want)
	}
}

func (c *processes) raftctl(command string, args ...string) {
	c.t.Helper()
	cmd := exec.Command(c.self, slices.Concat([]string{command, "-token-file", filepath.Join(c.dir, "token")}, args, []string{"http://" + c.web[0] + "/raft/"})...)
	cmd.Env = append(os.Environ(), "LOCKS_TEST_ROLE=raftctl")
	if out, err := cmd.CombinedOutput(); err != nil {
		c.t.Fatalf("raftctl %s: %v\n%s", command, err, out)
	}
}

// request sends one request to server i. The status is 503 if the server does not answer.
func (c *processes) request(ctx context.Context, i int, method, path, key string) (lease Lease, status int) {
	// The URL is valid.
	r, _ := http.NewRequestWithContext(ctx, method, "http://"+c.web[i]+path, nil)
	r.Header.Set("Idempotency-Key", key)
	response, err := c.client.Do(r)
	if err != nil {
		return lease, http.StatusServiceUnavailable
	}
	defer response.Body.Close()
	body, err := io.ReadAll(response.Body)
	if err != nil || response.StatusCode == http.StatusOK && json.Unmarshal(body, &lease) != nil {
		return lease, http.StatusServiceUnavailable
	}
	return lease, response.StatusCode
}

// insist repeats a request on random servers until it has an outcome, for up to a minute.
func (c *processes) insist(ctx context.Context, method, path string) (Lease, int) {
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	for key := fmt.Sprint(rand.Uint64()); ; child.Sleep(ctx, child.PollInterval) {
		if lease, status := c.request(ctx, rand.IntN(3), method, path, key); status != http.StatusServiceUnavailable || ctx.Err() != nil {
			return lease, status
		}
	}
}

// contend acquires locks until ctx ends. It renews some leases, and lets some expire.
func (c *processes) contend(ctx context.Context, h *history, owner string) {
	const ttl = 300 * time.Millisecond
	for ctx.Err() == nil {
		l := heldLease{path: fmt.Sprint("/locks/lock", rand.IntN(3)), requested: time.Now()}
		lease, status := c.insist(ctx, "POST", fmt.Sprintf("%s?owner=%s&ttl=%v", l.path, owner, ttl))
		if status != http.StatusOK {
			if lease, _ = c.insist(ctx, "GET", l.path); lease.Token != 0 {
				c.insist(ctx, "GET", fmt.Sprint(l.path, "?while=", lease.Token))
			}
			continue
		}
		l.token, l.from, l.until = lease.Token, time.Now(), l.requested.Add(ttl)
		for rand.IntN(2) == 0 {
			child.Sleep(ctx, rand.N(50*time.Millisecond))
			sent := time.Now()
			if _, status := c.insist(ctx, "PUT", fmt.Sprintf("%s?token=%d&ttl=%v", l.path, l.token, ttl)); status == http.StatusOK {
				l.until = sent.Add(ttl)
			}
		}
		if rand.IntN(8) > 0 {
			l.until = slices.MinFunc([]time.Time{l.until, time.Now()}, time.Time.Compare)
			c.insist(ctx, "DELETE", fmt.Sprint(l.path, "?token=", l.token))
		}
		h.add(l)
	}
}

// A heldLease is a lease as its owner has seen it.
type heldLease struct {
	path        string
	token       uint64
	requested   time.Time
	from, until time.Time // The owner could rely on the lease during this time.
}

// A history has the leases of all clients.
type history struct {
	mu     sync.Mutex
	leases []heldLease
}

func (h *history) add(l heldLease) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.leases = append(h.leases, l)
}

func (h *history) count() int {
	h.mu.Lock()
	defer h.mu.Unlock()
	return len(h.leases)
}

// check verifies that tokens always rise, and that only a restore makes leases of a lock overlap.
func (h *history) check(t *testing.T) {
	slices.SortFunc(h.leases, func(a, b heldLease) int { return cmp.Compare(a.token, b.token) })
	previous := map[string]heldLease{}
	var latest heldLease // The latest request among the lower tokens.
	for i, l := range h.leases {
		if i > 0 && l.token == h.leases[i-1].token || l.from.Before(latest.requested) {
			t.Errorf("the tokens do not rise: %+v came after %+v", latest, l)
		}
		if l.requested.After(latest.requested) {
			latest = l
		}
		const restoreGap = 1 << 32 // A restore raises the indexes by more than this.
		if p := previous[l.path]; l.token-p.token < restoreGap && l.from.Before(p.until) {
			t.Errorf("the leases overlap: %+v and %+v", p, l)
		}
		previous[l.path] = l
	}
}

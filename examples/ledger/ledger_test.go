package main

import (
	"context"
	"fmt"
	"io"
	"log/slog"
	"math"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/raft/examples/ledger/internal/fleet"
	"github.com/hashicorp/raft/raftgroups"
	"github.com/hashicorp/raft/raftstate/statetest"
	"github.com/hashicorp/raft/testing/rafttest"
)

func TestCommandsAreDeterministicAndUnchanged(t *testing.T) {
	statetest.Check(t, ledger, "testdata", func(rng *rand.Rand, l Ledger) any {
		account := fmt.Sprint(rng.IntN(3))
		if balance, _ := l.Balances.Get(account); balance < 0 {
			t.Errorf("%s has %d", account, balance)
		}
		return Post{account, []int64{-7, -1, 2, 5, math.MaxInt64, -math.MaxInt64}[rng.IntN(6)]}
	})
}

// A host has an HTTP server that outlasts its restarts.
type host struct {
	id, dir, url string
	connect      func(*fleet.Config)
	fleet        atomic.Pointer[fleet.Fleet[Ledger]] // nil while the host is stopped
	web          atomic.Pointer[http.Handler]
}

// startHosts starts a fleet of two shards, with one host for each letter. The seeds are a and b.
// serve returns the URL at which it serves a host's handler. connect gives a host its network.
func startHosts(t *testing.T, ids string, serve func(*testing.T, http.Handler) string, connect func(*fleet.Config)) (hosts []*host) {
	for id := range strings.SplitSeq(ids, "") {
		h := &host{id: id, dir: t.TempDir(), connect: connect}
		h.url = serve(t, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if h.fleet.Load() == nil {
				panic(http.ErrAbortHandler)
			}
			(*h.web.Load()).ServeHTTP(w, r)
		}))
		t.Cleanup(h.stop)
		h.start(t)
		hosts = append(hosts, h)
	}
	return hosts
}

// inMemory returns a function that connects hosts without ports.
func inMemory() func(*fleet.Config) {
	network := new(rafttest.StreamNetwork)
	return func(c *fleet.Config) {
		network.Reconnect(c.Host.ID)
		c.Seeds, c.Host.Stream = []string{"a", "b"}, network.Listen(c.Host.ID)
	}
}

func (h *host) start(t *testing.T) {
	config := fleet.Config{
		Endpoint: h.url, Zone: "<" + h.id + ">", Shards: 2, DeadAfter: time.Hour,
		Host: raftgroups.Config{ID: h.id, Dir: h.dir, Silence: time.Second / 2, Logger: slog.New(slog.DiscardHandler)},
	}
	h.connect(&config)
	f, err := fleet.Open(config, ledger)
	if err != nil {
		t.Fatal(err)
	}
	web := newHandler(f, "secret")
	h.web.Store(&web)
	h.fleet.Store(f)
}

func (h *host) stop() {
	if f := h.fleet.Swap(nil); f != nil {
		f.Host.Close(context.Background())
	}
}

// await repeats try until its result contains the text.
func await(t *testing.T, text string, try func() string) {
	t.Helper()
	for began := time.Now(); ; time.Sleep(50 * time.Millisecond) {
		if got := try(); strings.Contains(got, text) {
			return
		} else if time.Since(began) > time.Minute {
			t.Fatalf("got %q, want %q", got, text)
		}
	}
}

// A memoryWeb serves HTTP without sockets, and so works in virtual time. Its keys are host names.
type memoryWeb map[string]http.Handler

func (m memoryWeb) serve(_ *testing.T, h http.Handler) string {
	name := fmt.Sprint("web", len(m))
	m[name] = h
	return "http://" + name
}

func (m memoryWeb) RoundTrip(r *http.Request) (*http.Response, error) {
	w, received := httptest.NewRecorder(), httptest.NewRequest(r.Method, r.URL.String(), nil)
	received.Header = r.Header
	m[r.URL.Host].ServeHTTP(w, received)
	return w.Result(), nil
}

// sendOver returns the status code and the body, after any redirect.
func sendOver(web http.RoundTripper, method, url, token string) string {
	req, _ := http.NewRequest(method, url, nil)
	req.Header.Set("Authorization", "Bearer "+token)
	resp, err := (&http.Client{Transport: web}).Do(req)
	if err != nil {
		return err.Error()
	}
	defer resp.Body.Close()
	body, _ := io.ReadAll(resp.Body)
	return fmt.Sprint(resp.StatusCode, " ", string(body))
}

func TestAnyHostServesClientsAndOperators(t *testing.T) { rafttest.Synctest(t, testAnyHost) }

func testAnyHost(t *testing.T) {
	t.Cleanup(func() { time.Sleep(2 * time.Minute) }) // Dials and calls run out.
	var urls []string
	web := memoryWeb{}
	for _, h := range startHosts(t, "abcd", web.serve, inMemory()) { // Each shard is missing on one host.
		urls = append(urls, h.url)
	}
	everywhere := func(method, path, token, want string) {
		t.Helper()
		for _, url := range urls {
			await(t, want, func() string { return sendOver(web, method, url+path, token) })
		}
	}
	everywhere("GET", "/accounts/ann", "", "503 ")
	everywhere("GET", "/fleet/", "", "A new fleet needs")
	everywhere("GET", "/fleet/", "", "founds a second fleet")
	await(t, "200 ok", func() string { return sendOver(web, "POST", urls[0]+"/fleet/init", "secret") })
	everywhere("GET", "/fleet/", "", "nothing has to move")
	for _, c := range [][4]string{
		{"POST", "/accounts/ann?amount=5&key=k1", "", "200 5\n"},
		{"POST", "/accounts/bob?amount=7&key=k1", "", "200 7\n"},
		{"POST", "/accounts/ann?amount=6&key=k1", "", "409 raftstate: the key belongs to another command"},
		{"POST", "/accounts/ann?amount=-6&key=k2", "", "409 the balance is too low"},
		{"POST", "/accounts/ann?amount=9223372036854775807&key=k3", "", "409 the balance would not fit"},
		{"POST", "/accounts/ann?amount=1.5&key=k4", "", "400 pass amount"},
		{"POST", "/accounts/ann?amount=1", "", "400 pass key"},
		{"GET", "/accounts/a/b", "", "400 the name of an account"},
		{"GET", "/accounts/ann", "", "200 5\n"},
		{"GET", "/fleet/", "", "&lt;d&gt;"},
		{"GET", "/fleet/report", "", `"ID":"d"`},
		{"POST", "/fleet/init", "", "401 "},
		{"POST", "/fleet/retire/d", "wrong", "401 "},
		{"GET", "/raft/groups/directory-of-2/backup", "wrong", "403 "},
		{"POST", "/fleet/retire/e", "secret", `400 there is no host "e"`},
		{"POST", "/fleet/discard/7", "secret", `400 there is no shard "7"`},
		{"POST", "/fleet/discard/0-of-2?force=true", "secret", "409 "},
		{"POST", "/fleet/refound/0-of-2", "secret", "409 "},
	} {
		everywhere(c[0], c[1], c[2], c[3])
	}

	everywhere("POST", "/fleet/retire/d", "secret", "200 ok")
	everywhere("GET", "/fleet/", "", "retired: may be stopped")
	everywhere("GET", "/accounts/bob", "", "200 7\n")
}

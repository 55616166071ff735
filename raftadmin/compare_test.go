package raftadmin

import (
	"context"
	"errors"
	"fmt"
	"html"
	"net/http"
	"net/url"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/phrase"
	"github.com/hashicorp/raft/internal/testkit/child"
	"github.com/hashicorp/raft/internal/testkit/need"
	"github.com/hashicorp/raft/raftnode"
	"github.com/hashicorp/raft/raftwal"
	"github.com/hashicorp/raft/testing/rafttest"
)

// guardedFSM is a MockFSM whose digest a test can change, and that can be made to halt.
type guardedFSM struct {
	raft.FSM
	drift atomic.Int64
	halts atomic.Bool
}

func (f *guardedFSM) Apply(l *raft.Log) any {
	if f.halts.Load() {
		return raft.Halt(errors.New("no database"))
	}
	return f.FSM.Apply(l)
}

func (f *guardedFSM) Digest() (string, func(context.Context) ([]byte, error)) {
	state := fmt.Append(nil, f.drift.Load())
	return "drift", func(context.Context) ([]byte, error) { return state, nil }
}

// raftctl and the host's HTTP routes report a replica whose state has diverged and a replica that
// has halted. The test addresses the hosts both by Raft address and by URL.
func TestGuardsOnHosts(t *testing.T) {
	need.Slow(t)
	t.Parallel()
	all := []string{"n1", "n2", "n3"}
	fsms := map[string]*guardedFSM{}
	s := newHostSite(t, map[string][]string{"a": all, "b": all}, func(s *hostSite) {
		s.tune = func(_ string, conf *raft.Config) { conf.Version, conf.CompareInterval = 2, -1 }
		s.wrap = func(id, group string, mock *rafttest.MockFSM) raft.FSM {
			fsms[id+group] = &guardedFSM{FSM: mock}
			return fsms[id+group]
		}
	})
	const byURL = "-token-file ./token URL/n1"
	expectPage := func(id, path string, code int, parts ...string) {
		t.Helper()
		for deadline := time.Now().Add(time.Minute); ; time.Sleep(50 * time.Millisecond) {
			w := request(&HostHandler{Host: s.host(id)}, "GET", "/raft/"+path, nil)
			if w.Code == code && hasAll(w.Body.String(), parts) {
				return
			}
			if time.Now().After(deadline) {
				t.Fatalf("%s of %s: %d, want %d with %q:\n%s", path, id, w.Code, code, parts, w.Body)
			}
		}
	}
	s.await("compare -group a @n1", 0, "n1, n2 and n3 have the same state at entry")
	s.await("compare "+byURL, 0, "the same state in 2 of 2 groups")
	s.await("compare -group a URL/n1", 2, "the token is wrong")
	s.expect("compare -timeout 0s @n1", 2, "-timeout must be positive")
	for _, form := range []url.Values{{"timeout": {"soon"}}, {"timeout": {"-1s"}}, {"timeuot": {"1s"}}} {
		if w := request(&HostHandler{Host: s.host("n1"), Authorize: requireToken}, "POST", "/groups/a/compare", form, "Authorization", "Bearer me"); w.Code != 400 {
			t.Errorf("the invalid form %v gets %d %s, want 400", form, w.Code, w.Body)
		}
	}

	requireVersion(t, s.host("n1").Node("a").Raft, 2)
	s.await("status -group a "+byURL, 0, "VERSION", "The cluster requires version 2.")
	s.await("backup -group a -token-file ./token ./a.snap URL/n1", 0)
	s.expect("inspect ./a.snap", 0, "version 2 or later is required")

	fsms["n3a"].drift.Add(1)
	s.await("compare -group a "+byURL, 1, "The state of n3 differs from that of n1 and n2 at entry")
	s.await("compare @n2", 1, "a: The state of n3 differs", "the same state in 1 of 2 groups")
	s.await("status @n1", 1, "1 group (a): Writes work. n3 needs attention. The state of n3 differs from the majority's at entry")
	expectPage("n3", "groups/a/ready", 503, "differs")
	expectPage("n3", "metrics", 200, "\nraft_fsm_diverged 1\n", "\nraft_fsm_states_differ 1\n", "\nraft_store_failed 0\n")
	expectPage("n3", "groups/a/", 200, "The state of n3 differs", "version&nbsp;2", "The cluster requires version 2.")

	fsms["n3b"].halts.Store(true)
	halted := s.host("n3").Node("b")
	for halted.State() != raft.Shutdown {
		// The proposal fails, because applying it halts the node.
		_, _, _ = halted.Propose(t.Context(), nil)
	}
	<-halted.Done()
	cause := phrase.RedactedText(halted.Err())
	s.await("status @n1", 1, "has failed in 1 group", "The group b has stopped on n3: "+cause, "halted at entry")
	s.await("status URL/n2", 1, cause)
	s.await("compare -group b @n1", 1, "n1 and n2 have the same state", "n3 was not compared")
	expectPage("n3", "", 200, html.EscapeString(cause))
	expectPage("n3", "groups/b/status", http.StatusNotFound, cause)
	expectPage("n3", "metrics", 200, "\nraft_store_failed 1\n")

	s.stop(all...)
	s.expect("inspect -group a DIR/n3", 0, "state differed from the majority's at entry")
	s.expect("inspect -group a DIR/n1", 0, "2 or later is required")
	if out := s.expect("inspect DIR/n1", 0, "REQUIRED VERSION"); fmt.Sprint(captures(`(?m)^[ab] .* (\d)$`, out)) != "[2 0]" {
		t.Errorf("inspect must list the required version 2 for the group a, and 0 for b:\n%s", out)
	}
	s.expect("recover DIR/n3", 0, "a: The state in", "a recovery copies that state to all servers")
	if out := s.expect("recover -group a DIR/n1", 0); strings.Contains(out, "differed") {
		t.Errorf("recover warns of a divergence, although n1 has not diverged:\n%s", out)
	}
}

// A member restarts on a new disk with a binary that is older than the cluster requires. raftctl
// status reports that the member is too old, and the member's /ready route reports that it is not
// ready.
func TestGuardsOnOneCluster(t *testing.T) {
	need.Slow(t)
	t.Parallel()
	s := &hostSite{t: t, addresses: child.FreeAddrs(t, 3)}
	start := func(id string, version uint64) *raftnode.Node {
		conf := raft.DefaultConfig()
		conf.Version = version
		return openNodeWith(t, raftnode.Config{ID: id, Advertise: s.address(id), Join: s.addresses, Raft: conf}, &guardedFSM{FSM: new(rafttest.MockFSM)})
	}
	n1, _, n3 := start("n1", 2), start("n2", 2), start("n3", 2)
	s.await("status -restart n1 @n1", 0)
	s.await("compare @n2", 0, "n1, n2 and n3 have the same state")
	requireVersion(t, n1.Raft, 2)
	stop(t, n3)
	n3 = start("n3", 1)
	s.await("status @n1", 1, "gets no entries: it has version 1, and the cluster requires 2", "Upgrade n3")
	if w := request(&Handler{Raft: n3.Raft}, "GET", "/ready", nil); w.Code != 503 {
		t.Errorf("a server that is too old is ready: %d %s", w.Code, w.Body)
	}
}

// requireVersion retries RequireVersion until it succeeds, because the call fails if a member
// answers late.
func requireVersion(t *testing.T, r *raft.Raft, version uint64) {
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	for err := r.RequireVersion(ctx, version); err != nil; err = r.RequireVersion(ctx, version) {
		if ctx.Err() != nil {
			t.Fatal(err)
		}
	}
}

func TestRecoverAvoidsDivergedState(t *testing.T) {
	t.Parallel()
	var members raft.Configuration
	for i := range 5 {
		members.Servers = append(members.Servers, raft.Server{ID: raft.ServerID(fmt.Sprint("n", i+1)), Address: raft.ServerAddress(fmt.Sprint("address", i))})
	}
	s := &hostSite{t: t, dir: t.TempDir()}
	survivor := func(name, id, diverged string, last uint64) {
		_, err := raft.NewFileSnapshotStore(filepath.Join(s.dir, name), 1, t.Output())
		must(t, err)
		store, err := raftwal.New(raftwal.Options{Dir: filepath.Join(s.dir, name, "log"), NoSync: true})
		must(t, err)
		logs := []*raft.Log{{Index: 1, Term: 1, Type: raft.LogConfiguration, Data: raft.EncodeConfiguration(members)}}
		for i := uint64(2); i <= last; i++ {
			logs = append(logs, &raft.Log{Index: i, Term: 1})
		}
		must(t, errors.Join(store.StoreLogs(logs), store.SetUint64([]byte("CurrentTerm"), 1), store.Set([]byte("ServerID"), []byte(id)),
			store.Set([]byte("Diverged"), []byte(diverged)), store.Close()))
	}
	survivor("agreed", "n1", "null", 3)
	survivor("equal", "n2", `{"index":2}`, 3)
	survivor("ahead", "n2", `{"index":2}`, 4)
	survivor("garbled", "n2", `{"ind`, 3)
	s.expect("recover ./equal ./agreed", 0, "n1 has the most complete log")
	s.expect("recover ./agreed ./equal", 0, "n1 has the most complete log")
	s.expect("recover ./agreed ./ahead", 2, "differed from the majority's at entry 2, so choose")
	s.expect("recover ./ahead", 0, "n2 has the most complete log", "a recovery copies that state to all servers")
	s.expect("inspect ./garbled", 1, "Diverged: ")
}

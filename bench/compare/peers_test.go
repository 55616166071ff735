package main

import (
	"debug/buildinfo"
	"errors"
	"os/exec"
	"path/filepath"
	"runtime/debug"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/raft/bench/compare/load"
)

// A peerTest is one brief run of a real peer.
type peerTest struct {
	args    string
	metrics string  // These metrics must be positive.
	flushes float64 // An operation must cost at least this many flushes.
}

// commonTests lists the tests that run against both this library and hashicorp/raft. With one
// client, a majority of the nodes must flush for each write. A lower count means that the library
// writes through a method that hashi.Counting does not wrap.
var commonTests = []peerTest{
	{"-store mem -clients 64", "rate p50 p99 p999 max cpu allocs bytes rss", 0},
	{"-store mem -transport mem -clients 4", "rate cpu", 0},
	{"-store bolt -processes 3", "rate p50 p99 p999 max cpu allocs bytes rss flushes perflush", 4},
	{"-store raft-wal -nodes 5", "rate flushes perflush", 3},
	{"-store mem -processes 3 -rate 100 -delay 2ms", "p50 p999 max", 0},
	{"-store bolt -processes 3 -rate 100 -state 100000 -snapshots 50ms", "p999 max snapshots", 0},
	{"-workload read -writers 2 -processes 3 -clients 64", "rate p50 writes", 0},
	{"-workload kill -processes 3", "seconds p50 max", 0},
}

var peerTests = map[string][]peerTest{
	"upstream": commonTests,
	"ours": append([]peerTest{
		{"-store wal -transport tls", "rate flushes", 2},
		{"-store wal -transport secret -processes 3", "rate flushes", 2},
		{"-store wal -transport grpc -clients 64", "rate flushes", 0},
		{"-workload read -method readindex -writers 1", "rate writes", 0},
		{"-workload read -method lease", "rate", 0},
		{"-workload write -groups 4 -store shared -processes 3", "rate cpu flushes", 2},
		{"-workload idle -groups 4 -store shared -processes 3", "goroutines rss data", 0},
		{"-workload kill -groups 4 -store shared -processes 3", "seconds p50", 0},
	}, commonTests...),
}

// Every workload runs briefly with this library and with hashicorp/raft, and reports its metrics.
func TestPeers(t *testing.T) {
	if testing.Short() {
		t.Skip("the test builds programs and waits for elections")
	}
	slots := make(chan struct{}, 4)
	var running sync.WaitGroup
	defer running.Wait()
	upstream, ours := mustBuild(t, "upstream", ""), mustBuild(t, "ours", "")
	if raft := raftModule(t, upstream).Replace; raft == nil || raft.Version != "v1.7.3" {
		t.Errorf("the peer upstream is built with %+v, want hashicorp/raft v1.7.3", raft)
	}
	if _, err := upstream.run(t.Context(), t.TempDir(), "-workload read -method readindex", time.Second); !errors.Is(err, load.ErrUnsupported) {
		t.Errorf("ReadIndex with hashicorp/raft gave the error %v, want ErrUnsupported", err)
	}
	for name, p := range map[string]peer{"upstream": upstream, "ours": ours} {
		for _, tt := range peerTests[name] {
			slots <- struct{}{}
			running.Go(func() {
				defer func() { <-slots }()
				t.Run(name+" "+tt.args, func(t *testing.T) { tt.check(t, p) })
			})
		}
	}
}

func (tt peerTest) check(t *testing.T, p peer) {
	const measured = 200 * time.Millisecond
	m, err := p.run(t.Context(), t.TempDir(), tt.args, measured)
	if err != nil {
		t.Fatal(err)
	}
	// The flush of the first measured operation may have happened during the warm-up, and is then
	// not counted. On a slow machine that operation may be the only one, so the checks below allow
	// for missing flushes.
	ops := max(m["rate"]*measured.Seconds(), 1)
	for name := range strings.FieldsSeq(tt.metrics) {
		if m[name] <= 0 && (ops > 64 || !strings.Contains(name, "flush")) {
			t.Errorf("the metric %s is %v, want a positive value", name, m[name])
		}
	}
	if m["flushes"] < 0.9*tt.flushes*(ops-1)/ops {
		t.Errorf("an operation cost %v flushes, want at least %v", m["flushes"], tt.flushes)
	}
}

// With -checkout, the benchmark program is built against the library in the given directory.
func TestCheckoutIsBuilt(t *testing.T) {
	if testing.Short() {
		t.Skip("the test builds a program")
	}
	checkout, err := filepath.Abs("../..")
	if err != nil {
		t.Fatal(err)
	}
	if raft := raftModule(t, mustBuild(t, "other", checkout)); raft.Replace == nil || raft.Replace.Path != checkout {
		t.Errorf("the peer is built with the replacement %+v, want the directory %s", raft.Replace, checkout)
	}
}

// The benchmark program peers/ours imports no internal package of the library. The flag -checkout
// builds the program against other versions of the library, which may lack that package.
func TestOursUsesOnlyPublicPackages(t *testing.T) {
	out, err := exec.Command("go", "list", "-tags", "lmdb", "-f", `{{join .Imports "\n"}}`, "./peers/ours", "./hashi", "./hosts", "./load").Output()
	if err != nil || strings.Contains(string(out), "/internal/") {
		t.Errorf("go list returned the error %v and these imports, of which none may be internal:\n%s", err, out)
	}
}

func mustBuild(t *testing.T, name, checkout string) peer {
	t.Helper()
	p, err := buildPeer(t.Context(), t.TempDir(), name, checkout)
	if err != nil {
		t.Fatal(err)
	}
	return p
}

// raftModule returns the module that provides package raft in a peer's executable.
func raftModule(t *testing.T, p peer) *debug.Module {
	t.Helper()
	info, err := buildinfo.ReadFile(p.path)
	if err != nil {
		t.Fatal(err)
	}
	return info.Deps[slices.IndexFunc(info.Deps, func(m *debug.Module) bool { return m.Path == "github.com/hashicorp/raft" })]
}

package main

import (
	"bytes"
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/raft/bench/compare/load"
)

// If the environment variable named by fakeEnv is set, the test binary acts as a fake benchmark
// program and runs no tests.
const fakeEnv = "COMPARE_FAKE_PEER"

func TestMain(m *testing.M) {
	if os.Getenv(fakeEnv) != "" {
		fakePeer()
		return
	}
	os.Exit(m.Run())
}

// fakePeer stands in for a benchmark program. For each run of the workload "write", fakePeer
// appends a line to the file named by the environment variable fakeEnv. The reported rate is the
// number of clients, or twice that number with -store wal.
func fakePeer() {
	load.Main(map[string]func(load.Flags) (load.Metrics, error){
		"write": func(f load.Flags) (load.Metrics, error) {
			if err := note(fmt.Sprintf("%s c%d %v", f.Store, f.Clients, f.Time)); err != nil {
				return nil, err
			}
			if entries, err := os.ReadDir(f.Dir); err != nil || len(entries) > 0 {
				return nil, fmt.Errorf("the directory is not empty; it has %v (error: %w)", entries, err)
			}
			rate := float64(f.Clients)
			switch f.Store {
			case "wal":
				rate *= 2
			case "mem":
				return nil, fmt.Errorf("mem: %w", load.ErrUnsupported)
			}
			return load.Metrics{"rate": rate, "p99": 1000 / rate}, nil
		},
		"fail":   func(load.Flags) (load.Metrics, error) { return nil, errors.New("no leader") },
		"hang":   func(load.Flags) (load.Metrics, error) { return nil, hang() },
		"orphan": orphan,
		"noise":  func(load.Flags) (load.Metrics, error) { fmt.Println("hello"); return nil, nil },
	})
}

// hang listens on a new address, records the address for the test, and accepts connections forever.
func hang() error {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return err
	}
	if err := note(listener.Addr().String()); err != nil {
		return err
	}
	for {
		if _, err := listener.Accept(); err != nil {
			return err
		}
	}
}

// orphan starts a process that hangs, and returns without stopping it.
func orphan(f load.Flags) (load.Metrics, error) {
	child := exec.Command(os.Args[0], "-workload", "hang", "-dir", f.Dir)
	child.Stderr = os.Stderr
	return load.Metrics{"rate": 1}, child.Start()
}

func note(text string) error {
	file, err := os.OpenFile(os.Getenv(fakeEnv), os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o644)
	if err != nil {
		return err
	}
	_, err = fmt.Fprintln(file, text)
	return errors.Join(err, file.Close())
}

// fakes returns fake benchmark programs with the given names. The programs record their runs as
// lines in a file. Each call of the returned function yields the lines that were added since the
// previous call.
func fakes(t *testing.T, names ...string) (map[string]peer, func() string) {
	path, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	notes := filepath.Join(t.TempDir(), "notes")
	t.Setenv(fakeEnv, notes)
	// Otherwise the race detector delays each exit by a second.
	t.Setenv("GORACE", "atexit_sleep_ms=0")
	peers := map[string]peer{}
	for _, name := range names {
		peers[name] = peer{path, "1"}
	}
	seen := 0
	return peers, func() string {
		data, err := os.ReadFile(notes)
		if err != nil && !errors.Is(err, os.ErrNotExist) {
			t.Fatal(err)
		}
		fresh := string(data[seen:])
		seen = len(data)
		return strings.ReplaceAll(strings.TrimSpace(fresh), "\n", ", ")
	}
}

// fakeCases returns cases for the fake benchmark programs. The entrant upstreamBolt appears in both
// tables, so two cases with the same number of clients share its measurement.
func fakeCases() []testCase {
	bolt := []entrant{upstreamBolt, {peer: "ours", store: "bolt"}}
	wal := []entrant{upstreamBolt, {peer: "ours", store: "wal"}, {peer: "ours", store: "mem"}}
	var all []testCase
	for _, clients := range []int{1, 10} {
		w, row := workload{name: "write", clients: clients}, fmt.Sprintf("c%d", clients)
		all = append(all, testCase{"write/bolt", row, w, bolt}, testCase{"write/wal", row, w, wal})
	}
	return all
}

var fakeSetting = setting{Time: "50ms", CPU: "processor", Cores: 2, Go: "go1", OS: "os"}

func newComparison(t *testing.T, peers map[string]peer, res *results) *comparison {
	return &comparison{cases: fakeCases(), peers: peers, rounds: 2, time: 50 * time.Millisecond,
		dir: t.TempDir(), results: res, of: "ours", log: io.Discard}
}

// A comparison runs each measurement once per round, and changes the order from round to round. It
// prints the tables, and leaves no files behind.
func TestComparison(t *testing.T) {
	peers, noted := fakes(t, "ours", "upstream")
	res := newResults(fakeSetting)
	c := newComparison(t, peers, res)
	var out strings.Builder
	if err := c.report(context.Background(), &out); err != nil {
		t.Fatal(err)
	}
	const want = "bolt c1 50ms, bolt c1 50ms, wal c1 50ms, mem c1 50ms, bolt c10 50ms, bolt c10 50ms, wal c10 50ms, mem c10 50ms, " +
		"mem c1 50ms, wal c1 50ms, bolt c1 50ms, bolt c1 50ms, mem c10 50ms, wal c10 50ms, bolt c10 50ms, bolt c10 50ms"
	if got := noted(); got != want {
		t.Errorf("the peers ran in the order\n%s, want\n%s", got, want)
	}
	golden(t, "testdata/comparison.md", out.String())
	if entries, err := os.ReadDir(c.dir); err != nil || len(entries) > 0 {
		t.Errorf("the comparison left the files %v behind (error: %v)", entries, err)
	}
}

var rewrite = flag.Bool("rewrite", false, "rewrite the files of testdata")

// golden fails the test unless got equals the content of the named file. With -rewrite it first
// updates the file.
func golden(t *testing.T, name, got string) {
	t.Helper()
	if *rewrite {
		if err := os.WriteFile(name, []byte(got), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	want, err := os.ReadFile(name)
	if err != nil {
		t.Fatal(err)
	}
	if got != string(want) {
		t.Errorf("got\n%s\nwant\n%s", got, want)
	}
}

func TestInterruptedComparisonIsResumed(t *testing.T) {
	peers, noted := fakes(t, "ours", "upstream")
	file := filepath.Join(t.TempDir(), "results.jsonl")
	res, err := openResults(file, fakeSetting)
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(context.Background())
	c := newComparison(t, peers, res)
	c.log = writerFunc(func(p []byte) (int, error) {
		if strings.HasPrefix(string(p), "round 1/2, run 6/16") {
			cancel()
		}
		return len(p), nil
	})
	if err := c.report(ctx, io.Discard); !errors.Is(err, context.Canceled) {
		t.Fatalf("got the error %v, want context.Canceled", err)
	}
	if err := res.close(); err != nil {
		t.Fatal(err)
	}
	if got, want := len(strings.Split(noted(), ", ")), 6; got != want {
		t.Errorf("there were %d runs before the interruption, want %d", got, want)
	}
	// A killed process can leave half a line.
	appendTo(t, file, `{"round":2,"peer":"ours","args":"-wor`)

	if res, err = openResults(file, fakeSetting); err != nil {
		t.Fatal(err)
	}
	var out strings.Builder
	if err := newComparison(t, peers, res).report(context.Background(), &out); err != nil {
		t.Fatal(err)
	}
	if err := res.close(); err != nil {
		t.Fatal(err)
	}
	if got, want := len(strings.Split(noted(), ", ")), 16-6; got != want {
		t.Errorf("there were %d runs after the interruption, want %d", got, want)
	}
	golden(t, "testdata/comparison.md", out.String())

	if res, err = loadResults(file); err != nil {
		t.Fatal(err)
	}
	out.Reset()
	if err := writeTables(&out, fakeCases(), res, "ours"); err != nil {
		t.Fatal(err)
	}
	golden(t, "testdata/comparison.md", out.String())
}

type writerFunc func([]byte) (int, error)

func (f writerFunc) Write(p []byte) (int, error) { return f(p) }

func appendTo(t *testing.T, name, text string) {
	t.Helper()
	file, err := os.OpenFile(name, os.O_APPEND|os.O_WRONLY, 0)
	if err != nil {
		t.Fatal(err)
	}
	_, err = file.WriteString(text)
	if err = errors.Join(err, file.Close()); err != nil {
		t.Fatal(err)
	}
}

func TestFailedRunsAreReportedAndRepeated(t *testing.T) {
	peers, _ := fakes(t, "ours", "upstream")
	res := newResults(fakeSetting)
	c := newComparison(t, peers, res)
	c.cases = append(c.cases, testCase{"fail", "", workload{name: "fail"}, []entrant{upstreamBolt}})
	for range 2 {
		var out strings.Builder
		err := c.report(context.Background(), &out)
		if err == nil || !strings.Contains(err.Error(), "2 runs failed") {
			t.Errorf("got the error %v, want one that counts 2 failed runs", err)
		}
		if !strings.Contains(out.String(), "0, 2 FAILED") {
			t.Errorf("the tables do not show the failed runs:\n%s", &out)
		}
		if steps := c.pending(); len(steps) != 2 {
			t.Errorf("%d runs are pending, want the 2 that failed", len(steps))
		}
	}
}

func TestPeerRun(t *testing.T) {
	peers, _ := fakes(t, "ours")
	for _, tt := range []struct{ args, want string }{
		{"-workload fail", "no leader"},
		{"-workload noise", "hello"},
		{"-workload none", load.ErrUnsupported.Error()},
		{"-clients many", "many"},
	} {
		_, err := peers["ours"].run(context.Background(), t.TempDir(), tt.args, time.Second)
		if err == nil || !strings.Contains(err.Error(), tt.want) {
			t.Errorf("%s: error %v, want %q", tt.args, err, tt.want)
		}
	}
}

func TestPeerRunEndsWithItsContext(t *testing.T) {
	peers, noted := fakes(t, "ours")
	why := errors.New("enough")
	ctx, cancel := context.WithCancelCause(context.Background())
	ended := make(chan error)
	go func() {
		_, err := peers["ours"].run(ctx, t.TempDir(), "-workload hang", time.Second)
		ended <- err
	}()
	address := noted()
	for address == "" {
		time.Sleep(time.Millisecond)
		address = noted()
	}
	cancel(why)
	if err := <-ended; !errors.Is(err, why) {
		t.Errorf("error %v, want %v", err, why)
	}
	waitUntilClosed(address)
}

// A run fails if the benchmark program leaves a child process behind. The child is killed, so that
// it cannot disturb later runs.
func TestPeerRunKillsWhatThePeerStarted(t *testing.T) {
	peers, noted := fakes(t, "ours")
	_, err := peers["ours"].run(context.Background(), t.TempDir(), "-workload orphan", time.Second)
	if !errors.Is(err, exec.ErrWaitDelay) {
		t.Errorf("error %v, want %v", err, exec.ErrWaitDelay)
	}
	if address := noted(); address != "" { // The process may have been killed before it listened.
		waitUntilClosed(address)
	}
}

// waitUntilClosed waits until connections to address are refused.
func waitUntilClosed(address string) {
	for {
		conn, err := net.Dial("tcp", address)
		if err != nil {
			return
		}
		conn.Close()
		time.Sleep(time.Millisecond)
	}
}

func TestParse(t *testing.T) {
	for _, tt := range []struct {
		args string
		ok   bool
		runs int
		time time.Duration
	}{
		{"", true, 5, 5 * time.Second},
		{"-short", true, 1, 200 * time.Millisecond},
		{"-short -runs 2 -time 1s", true, 2, time.Second},
		{"-runs 0", false, 0, 0},
		{"file", false, 0, 0},
		{"-tables", false, 0, 0},
		{"-tables file", true, 5, 5 * time.Second},
		{"-checkout .", true, 5, 5 * time.Second},
		{"-checkout . -checkout .", false, 0, 0},
		{"-checkout testdata", false, 0, 0},
	} {
		o, err := parse(strings.Fields(tt.args), io.Discard)
		if (err == nil) != tt.ok || tt.ok && (o.runs != tt.runs || o.time != tt.time) {
			t.Errorf("%q gave %d rounds of %v and the error %v, want %+v", tt.args, o.runs, o.time, err, tt)
		}
	}
}

// The flag -list prints the selected cases. The flag -tables prints saved results. Those include
// the results of other checkouts of this library, even if the command line has no -checkout flag.
func TestListAndTables(t *testing.T) {
	file := filepath.Join(t.TempDir(), "results.jsonl")
	const saved = `{}
{"round":1,"peer":"ours","args":"-workload kill -store wal -processes 3","metrics":{"seconds":1}}
{"round":1,"peer":"old","args":"-workload kill -store wal -processes 3","metrics":{"seconds":4}}
`
	if err := os.WriteFile(file, []byte(saved), 0o644); err != nil {
		t.Fatal(err)
	}
	for _, tt := range []struct {
		args []string
		want string
	}{
		{[]string{"-list", "-run", "^kill$", "-peers", "ours"}, "| kill | ours+bolt, ours+wal |"},
		{[]string{"-tables", file}, "| ours+wal | old+wal | 0.250 |"},
		{[]string{"-tables", file, "-of", "old"}, "| old+wal | ours+wal | 4.00 |"},
		{[]string{"-tables", file, "-of", "new"}, `-of: "new" is neither`},
	} {
		var out bytes.Buffer
		o, err := parse(tt.args, io.Discard)
		if err == nil {
			err = o.do(t.Context(), &out, io.Discard)
		}
		if got := strings.Join(strings.Fields(fmt.Sprint(&out, err)), " "); !strings.Contains(got, tt.want) {
			t.Errorf("%v gave the error %v and printed\n%s\nwant %q", tt.args, err, &out, tt.want)
		}
	}
}

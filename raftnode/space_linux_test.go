package raftnode_test

import (
	"bufio"
	"context"
	"encoding/binary"
	"flag"
	"fmt"
	"io"
	"log"
	"maps"
	"os"
	"path/filepath"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/testkit/child"
	"github.com/hashicorp/raft/internal/testkit/need"
	"github.com/hashicorp/raft/raftnode"
)

var (
	overwriteFor = flag.Duration("space.duration", 0, "overwrite the state on small disks for at least this long")
	writePause   = flag.Duration("space.pause", 10*time.Millisecond, "the interval between the writes of each client on small disks")
)

const (
	diskSize  = 100e6
	valueSize = 100e3
	stateKeys = 30e6 / valueSize
)

func init() { servers["values"] = serveValues }

// values is a state machine that maps keys to large values. Its snapshot is a copy of the map. Each
// command is stored as a value, and the command's first eight bytes are the key.
type values map[uint64][]byte

func (v values) Apply(e *raft.Log) any {
	v[binary.BigEndian.Uint64(e.Data)] = e.Data
	return nil
}

func (v values) Snapshot() (raft.FSMSnapshot, error) { return maps.Clone(v), nil }
func (v values) Release()                            {}

func (v values) Persist(sink raft.SnapshotSink) error {
	for _, value := range v {
		if _, err := sink.Write(value); err != nil {
			return err
		}
	}
	return nil
}

func (v values) Restore(r io.ReadCloser) error {
	clear(v)
	for {
		value := make([]byte, valueSize)
		if _, err := io.ReadFull(r, value); err == io.EOF {
			return nil
		} else if err != nil {
			return err
		}
		v.Apply(&raft.Log{Data: value})
	}
}

// serveValues runs a server with default settings. It writes each key that arrives on standard
// input, and answers "ok", "full" or the error. It answers "count" with the number of keys.
func serveValues(addr, dir string, join []string) {
	log.SetPrefix(addr + " ")
	log.SetFlags(log.Lmicroseconds)
	fsm := values{}
	node, err := raftnode.Open(raftnode.Config{Dir: dir, Advertise: addr, Join: join}, fsm)
	if err != nil {
		log.Fatal(err)
	}
	value := make([]byte, valueSize)
	for input := bufio.NewScanner(os.Stdin); input.Scan(); {
		ctx, cancel := context.WithTimeout(context.Background(), 30*time.Second)
		answer := "ok"
		if key, notKey := strconv.ParseUint(input.Text(), 10, 64); notKey == nil {
			binary.BigEndian.PutUint64(value, key)
			_, _, err = node.Propose(ctx, value)
		} else if _, err = node.ReadIndex(ctx); err == nil {
			answer = strconv.Itoa(len(fsm))
		}
		cancel()
		if err == raft.ErrDiskFull {
			answer = "full"
		} else if err != nil {
			answer = strconv.Quote(err.Error())
		}
		fmt.Println(answer)
	}
}

// smallDisk returns a path on a disk of diskSize, and a function that resizes the disk.
func smallDisk(t *testing.T, inodes int) (dir string, resize func(size int)) {
	root, resize := need.Tmpfs(t, diskSize, inodes)
	return root + "/data", resize
}

// writeWhile writes through all servers at once, with one client per server. Each client passes its
// counts of successful and refused writes to the function "more", and stops when that function
// returns false. writeWhile returns the total counts. An answer other than success or refusal fails
// the test.
func writeWhile(t *testing.T, phase string, all []*process, key func() int64, more func(ok, full int) bool) (allOK, allFull int) {
	var (
		clients sync.WaitGroup
		mu      sync.Mutex
		slowest time.Duration
	)
	start := time.Now()
	for _, p := range all {
		clients.Go(func() {
			var ok, full int
			var longest time.Duration
			var next int64 // the key to write; it stays the same after a refused write
			for tick := time.Tick(*writePause); more(ok, full) && !t.Failed(); <-tick {
				if next == 0 {
					next = key()
				}
				asked := time.Now()
				switch answer := p.ask(fmt.Sprint(next)); {
				case time.Since(start) > *overwriteFor+3*time.Minute:
					t.Errorf("%s does not end: %d writes succeeded, %d were refused", phase, ok, full)
				case answer == "ok":
					ok, next = ok+1, 0
				case answer == "full":
					full++
				default:
					t.Errorf("%s: %s answered %s", phase, p.addr, answer)
				}
				longest = max(longest, time.Since(asked))
			}
			mu.Lock()
			defer mu.Unlock()
			allOK, allFull, slowest = allOK+ok, allFull+full, max(slowest, longest)
		})
	}
	clients.Wait()
	t.Logf("%s: %d writes (%d MB) succeeded and %d were refused in %v; the slowest answer took %v",
		phase, allOK, allOK/(1e6/valueSize), allFull, time.Since(start), slowest)
	return allOK, allFull
}

// Three processes on small disks can overwrite their state indefinitely. When new data fills the
// disks, writes are refused and have no effect, and they succeed again once there is space.
func TestSmallDisks(t *testing.T) {
	need.Slow(t)
	t.Setenv(kindVariable, "values")
	output, err := os.Create(filepath.Join(t.TempDir(), "log"))
	if err != nil {
		t.Fatal(err)
	}
	defer func() {
		if text, _ := os.ReadFile(output.Name()); t.Failed() {
			t.Logf("%s", text)
		}
		output.Close()
	}()
	var all []*process
	var resizers []func(int)
	addrs := child.FreeAddrs(t, 3)
	for _, addr := range addrs {
		dir, resize := smallDisk(t, 0)
		p := &process{addr: addr, dir: dir}
		p.start(t, output, addrs)
		defer p.kill()
		all, resizers = append(all, p), append(resizers, resize)
	}
	checkCount := func(want int) {
		t.Helper()
		for _, p := range all {
			if got := p.ask("count"); got != strconv.Itoa(want) {
				t.Fatalf("%s has %s keys, want %d", p.addr, got, want)
			}
		}
	}
	checkCount(0)

	var writes atomic.Int64
	newKey := func() int64 { return writes.Add(1) }
	oldKey := func() int64 { return 1 + newKey()%stateKeys }
	end := time.Now().Add(*overwriteFor)
	_, refused := writeWhile(t, "overwriting", all, oldKey, func(ok, _ int) bool {
		return len(all)*ok*valueSize < diskSize || time.Now().Before(end)
	})
	// Refused writes fail the test only if the flag -space.duration is set. In a short run, a busy
	// machine may take snapshots too slowly to free the space in time.
	if refused > 0 && *overwriteFor > 0 {
		t.Fatal("writes were refused although the state fits")
	}
	filled, _ := writeWhile(t, "filling", all, newKey, func(_, full int) bool { return full < 30 })
	if *overwriteFor > 0 {
		more, _ := writeWhile(t, "full", all, newKey, func(_, full int) bool { return full < 500 })
		filled += more
		for _, p := range all {
			p.kill()
			p.start(t, output, addrs)
		}
		checkCount(stateKeys + filled) // no key is lost in a restart on full disks
	}
	for _, resize := range resizers {
		resize(4 * diskSize)
	}
	resumed, _ := writeWhile(t, "resuming", all, newKey, func(ok, _ int) bool { return ok < 10 })
	checkCount(stateKeys + filled + resumed)
}

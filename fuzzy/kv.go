package fuzzy

import (
	"context"
	"encoding/binary"
	"encoding/json"
	"fmt"
	"hash/maphash"
	"io"
	"maps"
	"math/rand/v2"
	"strings"
	"sync"
	"time"

	"github.com/hashicorp/raft"
)

// kv is the FSM of the simulated clusters, a key-value store. The command "set KEY VALUE"
// returns the old value, and "append KEY VALUE" returns the new value.
type kv struct {
	watch *watch

	mu     sync.Mutex
	values map[string]string
}

func newKV(w *watch) raft.FSM { return &kv{watch: w, values: map[string]string{}} }

// Apply implements [raft.FSM].
func (f *kv) Apply(e *raft.Log) any {
	if f.watch != nil {
		f.watch.applied(e)
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	c := parseCommand(e.Data)
	before := f.values[c.key]
	f.values[c.key] = c.apply(before)
	return c.response(before)
}

// get returns the value of a key.
func (f *kv) get(key string) string {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.values[key]
}

// Snapshot implements [raft.FSM].
func (f *kv) Snapshot() (raft.FSMSnapshot, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	return kvSnapshot(maps.Clone(f.values)), nil
}

// One hash seed serves all servers, because they run in one process.
var digestSeed = maphash.MakeSeed()

// Digest implements [raft.ComparableFSM].
func (f *kv) Digest() (string, func(context.Context) ([]byte, error)) {
	f.mu.Lock()
	defer f.mu.Unlock()
	values := maps.Clone(f.values)
	return "kv/1", func(context.Context) ([]byte, error) {
		var sum uint64
		for key, value := range values {
			sum += maphash.Comparable(digestSeed, [2]string{key, value})
		}
		return binary.BigEndian.AppendUint64(nil, sum), nil
	}
}

// Restore implements [raft.FSM].
func (f *kv) Restore(r io.ReadCloser) error {
	defer r.Close()
	values := map[string]string{}
	if err := json.NewDecoder(r).Decode(&values); err != nil {
		return err
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	f.values = values
	return nil
}

type kvSnapshot map[string]string

func (s kvSnapshot) Persist(sink raft.SnapshotSink) error {
	if err := json.NewEncoder(sink).Encode(s); err != nil {
		sink.Cancel()
		return err
	}
	return sink.Close()
}

func (kvSnapshot) Release() {}

// command is a client's write, in parsed form.
type command struct{ op, key, value string }

func parseCommand(data []byte) command {
	op, rest, _ := strings.Cut(string(data), " ")
	key, value, _ := strings.Cut(rest, " ")
	return command{op, key, value}
}

// apply returns a key's value after the command, given its value before.
func (c command) apply(before string) string {
	if c.op == "append" {
		return before + c.value
	}
	return c.value
}

func (c command) response(before string) string {
	switch c.op {
	case "append":
		return c.apply(before)
	case "restore": // sets the value, and has no response
		return ""
	default:
		return before
	}
}

const (
	clients     = 4
	keysAtATime = 4
	keyLifetime = 10 * time.Second
)

// drawKey returns a random key. The set of keys changes every keyLifetime. drawKey usually picks
// from the current set, and rarely from the previous one. Each key therefore gets only a few
// operations, which keeps the linearizability check fast.
func drawKey(rng *rand.Rand) string {
	slot := time.Now().Unix() / int64(keyLifetime.Seconds())
	if rng.IntN(10) == 0 {
		slot--
	}
	return fmt.Sprintf("%d.%d", slot%1e6, rng.IntN(keysAtATime))
}

// drawCommand returns a random command. Some extra clients flood a partitioned leader with writes,
// whose outcome stays unknown. These clients use a new key for each command, because dozens of such
// writes to one key would make the linearizability check too slow.
func drawCommand(rng *rand.Rand, client int) []byte {
	op, key := "append", drawKey(rng)
	if rng.IntN(3) == 0 {
		op = "set"
	}
	if client >= clients {
		key += fmt.Sprintf(".%x", rng.Uint64())
	}
	return fmt.Appendf(nil, "%s %s %d:%x,", op, key, client, rng.Uint32())
}

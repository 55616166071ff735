package main

import (
	"bytes"
	"encoding/json"
	"io"
	"maps"
	"net/url"
	"sync"

	"github.com/hashicorp/raft"
)

// table is the state machine of one shard.
type table struct {
	mu     sync.Mutex
	values map[string][]byte // the values by their query-escaped keys
}

func setCommand(key string, value []byte) []byte {
	return append([]byte(url.QueryEscape(key)+"="), value...)
}

// get returns the value of a key, or an empty value if the key was never set.
func (t *table) get(key string) []byte {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.values[url.QueryEscape(key)]
}

func (t *table) Apply(entry *raft.Log) any {
	t.mu.Lock()
	defer t.mu.Unlock()
	key, value, _ := bytes.Cut(entry.Data, []byte("="))
	t.values[string(key)] = value
	return nil
}

func (t *table) Snapshot() (raft.FSMSnapshot, error) {
	// No lock is needed, because Snapshot never runs during Apply or Restore.
	values := maps.Clone(t.values)
	return raft.SnapshotFunc(func(w io.Writer) error { return json.NewEncoder(w).Encode(values) }), nil
}

func (t *table) Restore(r io.ReadCloser) error {
	defer r.Close()
	t.mu.Lock()
	defer t.mu.Unlock()
	clear(t.values)
	return json.NewDecoder(r).Decode(&t.values)
}

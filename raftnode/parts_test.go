package raftnode_test

import (
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/raftnode"
)

// wholePart has all four roles, and counts how often it is closed. == can't compare it as a value.
type wholePart struct {
	*raft.InmemStore
	*raft.InmemSnapshotStore
	*raft.InmemTransport
	closes []int
}

func newWholePart() wholePart {
	_, trans := raft.NewInmemTransport("a")
	return wholePart{raft.NewInmemStore(), raft.NewInmemSnapshotStore(), trans, make([]int, 1)}
}

func (p wholePart) Close() error { p.closes[0]++; return p.InmemTransport.Close() }

func TestEachPartIsClosedOnce(t *testing.T) {
	type anyRole interface {
		raft.LogStore
		raft.StableStore
		raft.SnapshotStore
		raft.Transport
	}
	// Each digit says which part is the log, the stable store, the snapshot store and the transport.
	for _, roles := range []string{"0123", "0012", "0001", "0110", "0000"} {
		for _, isPointer := range []bool{false, true} {
			for _, id := range []string{"a", strings.Repeat("too long", 1000)} {
				parts, in := map[rune]*wholePart{}, []anyRole{}
				for _, name := range roles {
					if parts[name] == nil {
						part := newWholePart()
						parts[name] = &part
					}
					in = append(in, map[bool]anyRole{false: *parts[name], true: parts[name]}[isPointer])
				}
				store := raftnode.Store{Log: in[0], Stable: in[1], Snapshots: in[2]}
				node, err := raftnode.Open(raftnode.Config{ID: id, Store: store, Transport: in[3], Logger: slog.New(slog.DiscardHandler)}, nil)
				if (err == nil) != (id == "a") {
					t.Fatalf("Open with an ID of %d bytes: %v", len(id), err)
				} else if err == nil {
					must(t, node.Shutdown(t.Context()))
				}
				for name, part := range parts {
					if part.closes[0] != 1 {
						t.Errorf("roles %s, as pointers: %v, refused: %v: part %c was closed %d times", roles, isPointer, err != nil, name, part.closes[0])
					}
				}
			}
		}
	}
}

// unreadableValues is a StableStore whose Get always fails.
type unreadableValues struct{ raft.StableStore }

func (unreadableValues) Get([]byte) ([]byte, error) { return nil, io.ErrUnexpectedEOF }

func TestOpenNamesTheKeyOfAnUnreadableID(t *testing.T) {
	logs := raft.NewInmemStore()
	store := raftnode.Store{Log: logs, Stable: unreadableValues{logs}, Snapshots: raft.NewInmemSnapshotStore()}
	_, trans := raft.NewInmemTransport("a")
	_, err := raftnode.Open(raftnode.Config{Store: store, Transport: trans, Logger: slog.New(slog.DiscardHandler)}, nil)
	if !errors.Is(err, io.ErrUnexpectedEOF) || !strings.Contains(err.Error(), "the key ServerID") {
		t.Errorf("Open returns %v", err)
	}
}

// A refused start stores nothing, and its error says what to do.
func TestOpenChecksSettingsFirst(t *testing.T) {
	with := func(change func(*raft.Config)) *raft.Config {
		conf := raft.DefaultConfig()
		change(conf)
		return conf
	}
	_, trans := raft.NewInmemTransport("a")
	for want, config := range map[string]raftnode.Config{
		"at most 4096":              {ID: strings.Repeat("x", 5000)},
		"from raft.DefaultConfig()": {Raft: &raft.Config{ProtocolVersion: 3, TrailingLogs: 5}},
		"SnapshotSendRate":          {Raft: with(func(c *raft.Config) { c.SnapshotSendRate = 1 })},
		"RestoreCommittedLogs":      {Raft: with(func(c *raft.Config) { c.RestoreCommittedLogs = true }), Store: raftnode.Store{Log: raft.NewInmemStore()}},
		"WithForwarding":            {Transport: struct{ raft.Transport }{trans}, Join: []string{"a", "b"}},
	} {
		config.Dir = filepath.Join(t.TempDir(), "new")
		if _, err := raftnode.Open(config, nil); !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("got %.200v, want an error with %q", err, want)
		}
		if _, err := os.Stat(config.Dir); err == nil {
			t.Errorf("the start that was refused with %q has created its directory", want)
		}
	}

	// This mistake shows only once the address is known.
	config := raftnode.Config{ID: "wrong", Dir: t.TempDir(), Transport: trans, Raft: with(func(c *raft.Config) { c.ProtocolVersion = 2 })}
	if _, err := raftnode.Open(config, nil); !strings.Contains(fmt.Sprint(err), "ProtocolVersion") {
		t.Error(err)
	}
	config.ID = "a"
	node, err := raftnode.Open(config, nil)
	must(t, err)
	must(t, node.Shutdown(t.Context()))
}

package main

import (
	"errors"
	"slices"
	"strings"
	"testing"

	"github.com/hashicorp/raft"
)

// DELETE /keys is refused until all nodes are upgraded, although other requests work. The version
// that the cluster requires of its nodes is raised only by the first successful DELETE /keys. The
// test also modifies one node's state without going through Raft, and checks that CompareStates
// reports that node as diverged.
func TestDeletePrefixPassesTheGate(t *testing.T) {
	nodes := startCluster(t, func(c *config) {
		if c.id == "n3" {
			c.raft.Version = 0
		}
	})
	n1 := nodes[0]
	for _, key := range []string{"a/1", "a/2", "b/1"} {
		nodes[2].must(204, "PUT", "/kv/"+key, "value")
	}
	waitFor(t, "three members", func() bool { return len(n1.node.Status().Members) == 3 })
	n1.must(400, "DELETE", "/keys", "")
	waitFor(t, "a refusal that names n3", func() bool {
		code, body, _ := n1.do("DELETE", "/keys?prefix=a/", "")
		if code != 503 || !strings.Contains(body, `"outcome":"none"`) {
			t.Fatalf("with an old node, DELETE /keys returns %d %s, want 503 without effect", code, body)
		}
		return strings.Contains(body, "n3 has version 0")
	})
	n1.must(200, "GET", "/kv/a/1", "")
	if got := n1.node.Status().RequiredVersion; got != 0 {
		t.Fatalf("version %d is required after a refusal", got)
	}

	nodes[2].stop()
	upgraded := nodes[2].conf
	upgraded.raft.Version = ownVersion
	n3 := startTestNode(t, upgraded)
	n1.must(204, "DELETE", "/keys?prefix=a/", "")
	n3.must(404, "GET", "/kv/a/1", "")
	n3.must(404, "GET", "/kv/a/2", "")
	n3.must(200, "GET", "/kv/b/1", "")
	if got := n3.node.Status().RequiredVersion; got != prefixVersion {
		t.Errorf("version %d is required, want %d", got, prefixVersion)
	}

	n3.fsm.mu.Lock()
	n3.fsm.state.put("b/1", []byte("written from outside"))
	n3.fsm.mu.Unlock()
	waitFor(t, "a comparison that names n3", func() bool {
		c, err := n1.node.CompareStates(t.Context())
		return err == nil && slices.Equal(c.Diverged, []raft.ServerID{"n3"})
	})
	n3.must(503, "GET", "/kv/b/1", "")
	n3.must(200, "GET", "/kv/b/1?consistency=stale", "")
	n3.must(200, "GET", "/hash?at_least=1", "")
}

func TestNewerCommandHaltsTheNode(t *testing.T) {
	n := startNode(t)
	n.must(204, "PUT", "/kv/a", "1")
	before := n.fsm.summary()
	if _, _, err := n.node.Propose(t.Context(), command{op: newestOp + 1, key: "a"}.encode()); err == nil {
		t.Fatal("Propose succeeds for a command that this version does not know")
	}
	if <-n.node.Done(); !errors.Is(n.node.Err(), errNewCommand) || n.fsm.summary() != before {
		t.Errorf("the node has stopped with %v, want errNewCommand; its state went from %+v to %+v, want no change", n.node.Err(), before, n.fsm.summary())
	}
}

// The keys that hold the nodes' HTTP addresses are left out of the digest, and a deletion by prefix
// does not remove them.
func TestAddressesAreNoKeysOfClients(t *testing.T) {
	f := newFSM()
	f.Apply(&raft.Log{Index: 1, Data: command{opSetMember, "n1", []byte("there")}.encode()})
	f.Apply(&raft.Log{Index: 2, Data: command{opPut, "\x00a", nil}.encode()})
	f.Apply(&raft.Log{Index: 3, Data: command{op: opDeletePrefix, key: "\x00"}.encode()})
	_, sum := f.Digest()
	hash, err := sum(t.Context())
	if _, found, _ := f.get(addressKey("n1")); !found || err != nil || digestFrom([32]byte(hash)) != (digest{}) {
		t.Errorf("address found: %v; digest %x, error %v", found, hash, err)
	}
}

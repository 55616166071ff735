package main

import (
	"fmt"
	"os/exec"
	"path/filepath"
	"strings"
	"time"

	"github.com/hashicorp/raft/internal/testkit/child"
)

// node is one server of the cluster: a name, addresses and a data directory that
// stay, and the process that runs on them now, if any.
type node struct {
	child.Server
	index  int
	id     string
	http   string // where it listens for clients
	raft   string // where it listens for other nodes
	peer   string // where other nodes reach it, and what they call its address
	binary string
	args   []string
	disk   disk
}

// start runs the node. It returns before the node answers.
func (n *node) start() error {
	cmd := exec.Command(n.binary, n.args...)
	cmd.ExtraFiles = n.disk.files()
	return n.Start(n.id, cmd)
}

// addresses are where a node listens, and the proxy between it and the other nodes.
type addresses struct{ raft, raftProxy, http string }

func newAddresses(net *network, i int) (a addresses, err error) {
	if a.raft, err = child.FreeAddr(); err != nil {
		return a, err
	}
	if a.http, err = child.FreeAddr(); err != nil {
		return a, err
	}
	a.raftProxy, err = net.proxy(i, a.raft)
	return a, err
}

// stores are the kinds of stores that the nodes have, in turn. With the build tag lmdb there is one more.
var stores = []string{"bolt", "wal"}

// newNode lays out node i of a cluster; it does not run yet.
func newNode(i int, dir, binary string, all []addresses, d disk) *node {
	n := &node{id: fmt.Sprint("n", i+1), index: i, http: all[i].http, raft: all[i].raft, peer: all[i].raftProxy,
		binary: binary, disk: d}
	n.LogPath = filepath.Join(dir, n.id+".log")
	var join []string
	for _, a := range all {
		join = append(join, a.raftProxy)
	}
	n.args = append(sharedArgs(),
		"-id", n.id, "-data", d.data(), "-store", stores[i%len(stores)], "-dial-from", sourceAddr(i),
		"-raft-addr", all[i].raft, "-raft-advertise", all[i].raftProxy, "-join", strings.Join(join, ","),
		"-http-addr", all[i].http)
	return n
}

// maxDescriptors is how many files and connections a node may have open that limitDescriptors
// was called for.
const maxDescriptors = 256

// limitDescriptors makes the system give the node few descriptors from its next start on.
func (n *node) limitDescriptors() {
	n.args = append([]string{"-c", fmt.Sprintf(`ulimit -n %d && exec "$0" "$@"`, maxDescriptors), n.binary}, n.args...)
	n.binary = "/bin/sh"
}

// electionTimeout is how long nodes wait for a leader, and for votes.
const electionTimeout = 500 * time.Millisecond

// sharedArgs are the flags that all nodes share. Snapshots are so frequent that a
// node which is away for a while needs one, and timeouts so short that there is
// time for many elections.
func sharedArgs() []string {
	return []string{
		"-stop-on-eof", "-log-level", "debug",
		"-heartbeat-timeout", electionTimeout.String(), "-election-timeout", electionTimeout.String(), "-request-timeout", "2s",
		"-snapshot-interval", "500ms", "-snapshot-threshold", "200", "-trailing-logs", "50",
	}
}

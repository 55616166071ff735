package main

import (
	"fmt"
	"os/exec"
	"path/filepath"
	"strings"
	"time"

	"github.com/hashicorp/raft/internal/testkit/child"
)

// node is one server of the cluster. Its name, addresses and data directory stay the same, even
// when its process is restarted.
type node struct {
	child.Server
	index  int
	id     string
	http   string // the listen address for clients
	raft   string // the listen address for other nodes
	peer   string // the advertised Raft address, which is that of its proxy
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

// addresses are a node's two listen addresses, and the address of the proxy in front of its
// Raft port.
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

// stores are the kinds of stores that are assigned to the nodes in turn. The build tag lmdb
// adds one more.
var stores = []string{"bolt", "wal"}

// newNode creates node i of a cluster, without starting it.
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

// maxDescriptors is the limit on open files and connections that limitDescriptors sets.
const maxDescriptors = 256

// limitDescriptors limits the node to maxDescriptors file descriptors, from its next start on.
func (n *node) limitDescriptors() {
	n.args = append([]string{"-c", fmt.Sprintf(`ulimit -n %d && exec "$0" "$@"`, maxDescriptors), n.binary}, n.args...)
	n.binary = "/bin/sh"
}

// keepLongLog makes the node keep as many entries as the library does by default, from its next
// start on. A forged request can make a follower dispute the leader's log, and only a leader that
// has not compacted the disputed entry can end that.
func (n *node) keepLongLog() { n.args = append(n.args, "-trailing-logs", "10240") }

// electionTimeout is how long nodes wait for a leader, and for votes.
const electionTimeout = 500 * time.Millisecond

// sharedArgs returns the flags that all nodes share. They make snapshots frequent, so that a node
// that was down for a while must catch up from a snapshot. They also make timeouts short, so that a
// run has many elections.
func sharedArgs() []string {
	return []string{
		"-stop-on-eof", "-log-level", "debug",
		"-heartbeat-timeout", electionTimeout.String(), "-election-timeout", electionTimeout.String(), "-request-timeout", "2s",
		"-snapshot-interval", "500ms", "-snapshot-threshold", "200", "-trailing-logs", "50",
	}
}

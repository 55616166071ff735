package main

import (
	"context"
	"fmt"
	"net/http"
	"time"

	"github.com/hashicorp/raft/testing/suites/internal/suite"
)

// status is the part of a node's GET /status that the driver looks at.
type status struct {
	ID       string   `json:"id"`
	State    string   `json:"state"`
	Term     uint64   `json:"term"`
	Leader   string   `json:"leader"`
	Last     uint64   `json:"last_index"`
	Commit   uint64   `json:"commit_index"`
	Applied  uint64   `json:"applied_index"`
	Snapshot uint64   `json:"snapshot_index"`
	Installs int      `json:"snapshots_installed"`
	Members  []member `json:"members"`

	Hash      string `json:"hash"`
	HashIndex uint64 `json:"hash_index"`
}

type member struct {
	ID       string `json:"id"`
	Suffrage string `json:"suffrage"`
}

// voters returns the number of voters in this node's configuration.
func (s status) voters() (n int) {
	for _, m := range s.Members {
		if m.Suffrage == "Voter" {
			n++
		}
	}
	return n
}

const statusTimeout = time.Second

// status asks a node for its status.
func (n *node) status(ctx context.Context, client *http.Client) (s status, err error) {
	ctx, cancel := context.WithTimeout(ctx, statusTimeout)
	defer cancel()
	err = suite.Call(ctx, client, http.MethodGet, "http://"+n.http+"/status", nil, &s)
	return s, err
}

// leaders records the leader of each term, from the statuses seen so far. The zero value is
// ready to use.
type leaders struct {
	of   map[uint64]string // the leader, by term
	led  map[string]uint64 // the newest term that a node has led
	runs map[any]uint64    // the newest term of each node process; a restart makes a new key
}

// see records the status of a node's process. It checks that each term has one leader, that a
// running node's term never decreases, and that no node forgets a term that it has led. A node that
// is killed is allowed to forget a term that it had merely seen in a message, because the node has
// promised nothing in that term.
func (l *leaders) see(s status, run any) error {
	if l.of == nil {
		l.of, l.led, l.runs = map[uint64]string{}, map[string]uint64{}, map[any]uint64{}
	}
	if s.Term < max(l.runs[run], l.led[s.ID]) {
		return fmt.Errorf("%s went back from term %d to %d", s.ID, max(l.runs[run], l.led[s.ID]), s.Term)
	}
	l.runs[run] = s.Term
	if s.State != "Leader" {
		return nil
	}
	if who, known := l.of[s.Term]; known && who != s.ID {
		return fmt.Errorf("two leaders of term %d: %s and %s", s.Term, who, s.ID)
	}
	l.of[s.Term], l.led[s.ID] = s.ID, s.Term
	return nil
}

// states records the hash of the state at each index, from the statuses seen so far. The zero
// value is ready to use.
type states map[uint64]status

// see records a status, and checks that nodes at the same index have the same state.
func (at *states) see(s status) error {
	if *at == nil {
		*at = states{}
	}
	other, known := (*at)[s.HashIndex]
	if known && other.Hash != s.Hash {
		return fmt.Errorf("%s and %s differ at index %d: state %s and %s", other.ID, s.ID, s.HashIndex, other.Hash, s.Hash)
	}
	(*at)[s.HashIndex] = s
	return nil
}

package hashi

import (
	"encoding/json"
	"fmt"
	"log"
	"os"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/bench/compare/load"
)

// A remote is a node in a child process. The child answers one request from the parent at a time.
type remote struct {
	spec  spec
	child *load.Child
}

// A question is a request that tells a child process what to do. Exactly one field is set.
type question struct {
	Start    *spec        // The child starts this node.
	Write    []byte       // The child applies this command, which succeeds only on the leader.
	HandOver *raft.Server // The child transfers its leadership to this server.
	Report   bool
}

type answer struct {
	Error  string
	Report load.Report
}

// startRemote starts a child process for the node s. The node itself is not started yet.
func startRemote(s spec) (*remote, error) {
	child, err := load.StartChild()
	if err != nil {
		return nil, err
	}
	return &remote{s, child}, nil
}

func (r *remote) call(q question) (answer, error) {
	var a answer
	if err := r.child.Send(q); err != nil {
		return a, fmt.Errorf("sending a request to node %s: %w", r.spec.Server.ID, err)
	}
	if err := r.child.Receive(&a); err != nil {
		return a, fmt.Errorf("reading the answer of node %s: %w", r.spec.Server.ID, err)
	}
	if a.Error != "" {
		return a, fmt.Errorf("node %s: %s", r.spec.Server.ID, a.Error)
	}
	return a, nil
}

// start makes the child process start its node.
func (r *remote) start() error {
	_, err := r.call(question{Start: &r.spec})
	return err
}

// resume starts the node again, in a new process, after it was killed.
func (r *remote) resume() (err error) {
	if r.child, err = load.StartChild(); err != nil {
		return err
	}
	return r.start()
}

// write makes the node apply a command, and waits for the result.
func (r *remote) write(command []byte) error {
	_, err := r.call(question{Write: command})
	return err
}

// handOver makes the node in the child process transfer its leadership to another server.
func (r *remote) handOver(to raft.Server) error {
	_, err := r.call(question{HandOver: &to})
	return err
}

// Report implements [load.Remote].
func (r *remote) Report() (load.Report, error) {
	a, err := r.call(question{Report: true})
	return a.Report, err
}

// stop closes the child's input, which makes the child exit.
func (r *remote) stop() error { return r.child.Stop() }

// serveRemote runs in the child. It answers questions until the parent closes standard input or
// dies.
func serveRemote(lib Library) {
	s := served{lib: lib}
	questions, answers := json.NewDecoder(os.Stdin), json.NewEncoder(os.Stdout)
	for {
		var q question
		if questions.Decode(&q) != nil {
			if s.node != nil {
				if err := s.node.taker.stop(); err != nil {
					log.Fatal(err)
				}
			}
			return
		}
		a, err := s.answer(q)
		if err != nil {
			a.Error = err.Error()
		}
		if answers.Encode(a) != nil {
			return
		}
	}
}

// The type served holds the node that a child process runs. The node is nil until the parent asks
// the child to start it.
type served struct {
	lib  Library
	node *node
}

func (s *served) answer(q question) (a answer, err error) {
	switch {
	case q.Start != nil:
		if s.node, err = newNode(s.lib, *q.Start); err != nil {
			return a, err
		}
		return a, s.node.start()
	case q.Write != nil:
		return a, s.node.raft.Apply(q.Write, 0).Error()
	case q.HandOver != nil:
		return a, s.node.handOver(*q.HandOver)
	default:
		a.Report, err = s.node.report()
		return a, err
	}
}

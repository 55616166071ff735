package hosts

import (
	"encoding/json"
	"errors"
	"fmt"
	"log"
	"os"
	"slices"

	"github.com/hashicorp/raft/bench/compare/load"
)

// A member is a host in this process or in a child.
type member interface {
	load.Remote
	startGroups() error

	// arrange moves leaderships to their intended hosts, which leaders lists by group. It transfers
	// the leadership of each group that this host leads but should not. It reports whether, as far
	// as this host knows, every group already has its intended leader.
	arrange(leaders []int) (done bool, err error)

	Close() error
}

// A local is a host in this process.
type local struct {
	Host
	index    int
	machines []load.Machine // Each group has one machine.
}

func openLocal(open Open, spec Spec) (*local, error) {
	host, err := open(spec)
	return &local{host, spec.Index, make([]load.Machine, spec.Groups)}, err
}

func (l *local) startGroups() error {
	return each(len(l.machines), func(group int) error { return l.Start(group, &l.machines[group]) })
}

func (l *local) arrange(leaders []int) (bool, error) {
	seen := make([]int, len(leaders))
	err := each(len(leaders), func(group int) error {
		if seen[group] = l.Leader(group); seen[group] == l.index && leaders[group] != l.index {
			l.Transfer(group, leaders[group])
		}
		return nil
	})
	return slices.Equal(seen, leaders), err
}

// Report implements [load.Remote]. The report's usage holds only the flushes, because CPU time and
// memory are measured per process, not per host.
func (l *local) Report() (load.Report, error) {
	return load.Report{State: load.CombinedState(l.machines), Usage: load.Usage{Flushes: l.Flushes()}}, nil
}

// A remote is a host in a child process, which runs [Serve].
type remote struct{ child *load.Child }

// A request tells a child what to do. At most one field is set. An empty request asks for a report.
type request struct {
	Open        *Spec
	StartGroups bool
	Arrange     []int
}

type response struct {
	Done   bool
	Report load.Report
}

// childArg is the command-line argument that marks a child process as a host. The benchmark program
// may also start other kinds of child processes.
const childArg = "host"

func openRemote(spec Spec) (r remote, err error) {
	if r.child, err = load.StartChild(childArg); err != nil {
		return r, err
	}
	if _, err := r.call(request{Open: &spec}); err != nil {
		return r, errors.Join(err, r.Close())
	}
	return r, nil
}

func (r remote) call(req request) (resp response, err error) {
	if err = r.child.Send(req); err == nil {
		err = r.child.Receive(&resp)
	}
	if err != nil {
		return resp, fmt.Errorf("the process of a host has failed: %w", err)
	}
	return resp, nil
}

func (r remote) startGroups() error {
	_, err := r.call(request{StartGroups: true})
	return err
}

func (r remote) arrange(leaders []int) (bool, error) {
	resp, err := r.call(request{Arrange: leaders})
	return resp.Done, err
}

func (r remote) Report() (load.Report, error) {
	resp, err := r.call(request{})
	return resp.Report, err
}

func (r remote) Close() error { return r.child.Stop() }

// If [Measure] started this process, Serve runs a host and then exits. Otherwise Serve returns at
// once. A benchmark program calls Serve at the start of main.
func Serve(open Open) {
	if !load.IsChild() || !slices.Contains(os.Args[1:], childArg) {
		return
	}
	var host *local
	requests, responses := json.NewDecoder(os.Stdin), json.NewEncoder(os.Stdout)
	for req := new(request); requests.Decode(req) == nil; req = new(request) {
		var resp response
		var err error
		switch {
		case req.Open != nil:
			host, err = openLocal(open, *req.Open)
		case req.StartGroups:
			err = host.startGroups()
		case req.Arrange != nil:
			resp.Done, err = host.arrange(req.Arrange)
		default:
			if resp.Report, err = host.Report(); err == nil {
				resp.Report, err = resp.Report.WithProcess()
			}
		}
		if err == nil {
			err = responses.Encode(resp)
		}
		if err != nil {
			log.Fatal(err)
		}
	}
	os.Exit(0)
}

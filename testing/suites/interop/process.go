package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"sync"
	"syscall"
	"time"

	"github.com/hashicorp/raft/internal/testkit/child"
	"github.com/hashicorp/raft/testing/suites/internal/suite"
	"github.com/hashicorp/raft/testing/suites/interop/node/control"
)

// process is one server of the cluster. Its ID, address and data directory stay the same, even when
// its operating system process is restarted.
type process struct {
	child.Server
	id, addr, dir string
	bootstrap     string

	mu    sync.Mutex
	lib   library
	wrote library  // the library that last used the data directory
	extra []string // additional flags for this server
	base  string   // URL of the control interface of the latest process
}

// startTimeout bounds the time until a started node answers. It is long because the node must open
// its store and restore a snapshot, and the machine may be busy.
const startTimeout = 60 * time.Second

// start runs the process and returns when it answers.
func (p *process) start() error {
	p.mu.Lock()
	defer p.mu.Unlock()
	cmd := exec.Command(p.lib.binary, append(p.args(), "-bootstrap", p.bootstrap)...)
	stdout, err := cmd.StdoutPipe()
	if err != nil {
		return err
	}
	name := fmt.Sprintf("%s (%s)", p.id, p.lib.name)
	if err := p.Start(name, cmd); err != nil {
		return err
	}
	greeting := make(chan error, 1)
	var hello control.Hello
	go func() { greeting <- json.NewDecoder(stdout).Decode(&hello) }()
	select {
	case err = <-greeting:
	case <-time.After(startTimeout):
		err = fmt.Errorf("no greeting within %v", startTimeout)
	}
	if err != nil {
		return errors.Join(fmt.Errorf("%s did not start: %w", name, err), p.Kill())
	}
	p.base, p.wrote = "http://"+hello.Control, p.lib
	return nil
}

// args returns the flags that the server gets at every start.
func (p *process) args() []string {
	return append([]string{"-id", p.id, "-raft", p.addr, "-dir", filepath.Join(p.dir, "data")}, p.extra...)
}

// forced is one server in a peers.json file.
type forced struct {
	ID      string `json:"id"`
	Address string `json:"address"`
}

// recover writes a new configuration to the data directory of p, using RecoverCluster of the
// library lib. p must be down.
func (p *process) recover(ctx context.Context, lib library, servers []forced) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	file, err := json.Marshal(servers)
	if err != nil {
		return err
	}
	path := filepath.Join(p.dir, "peers.json")
	if err := os.WriteFile(path, file, 0o644); err != nil {
		return err
	}
	out, err := exec.CommandContext(ctx, lib.binary, append(p.args(), "-recover", path)...).CombinedOutput()
	if err != nil {
		return fmt.Errorf("%s recovers the data of %s (%s): %w\n%s", lib.name, p.id, p.wrote.name, err, out)
	}
	p.wrote = lib
	return nil
}

// stop sends SIGTERM, as an operator would. The node then shuts Raft down and closes its store.
func (p *process) stop() error {
	err := p.Stop(syscall.SIGTERM, 0)
	if err != nil && p.Current() != nil && p.library().peer() {
		return p.endIfWedged(err)
	}
	return err
}

// library returns the library that the process runs, or ran last.
func (p *process) library() library {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.lib
}

// setLibrary sets the library for the next start of the process.
func (p *process) setLibrary(lib library) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.lib = lib
}

// flags returns the additional flags for p's next start.
func (p *process) flags() []string {
	p.mu.Lock()
	defer p.mu.Unlock()
	return slices.Clip(p.extra)
}

// setFlags sets the additional flags for p's next start.
func (p *process) setFlags(flags []string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.extra = flags
}

// writer returns the library that last used p's data directory.
func (p *process) writer() library {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.wrote
}

var client = &http.Client{Transport: &http.Transport{MaxIdleConnsPerHost: 32}}

// call sends a request to the control interface and decodes the answer into out.
func (p *process) call(ctx context.Context, method, path string, params url.Values, body []byte, out any) error {
	p.mu.Lock() // waits for a start to complete
	base, isDown := p.base, p.Current() == nil
	p.mu.Unlock()
	if isDown {
		return child.ErrDown
	}
	return suite.Call(ctx, client, method, base+path+"?"+params.Encode(), body, out)
}

// do sends a POST request and returns its result. If the process is down, the outcome is Refused.
// If the request gets no answer for another reason, the outcome is Unknown.
func (p *process) do(ctx context.Context, timeout time.Duration, path string, params url.Values, body []byte) control.Result {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	var res control.Result
	err := p.call(ctx, http.MethodPost, path, params, body, &res)
	switch {
	case errors.Is(err, child.ErrDown):
		return control.Result{Outcome: control.Refused, Error: err.Error()}
	case err != nil:
		return control.Result{Outcome: control.Unknown, Error: err.Error()}
	}
	return res
}

// status asks the node for its status.
func (p *process) status(ctx context.Context, timeout time.Duration) (control.Status, error) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	var st control.Status
	err := p.call(ctx, http.MethodGet, control.GetState, nil, nil, &st)
	return st, err
}

// applied asks the node for all commands that its state machine has applied.
func (p *process) applied(ctx context.Context) ([]control.Record, error) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	var recs []control.Record
	err := p.call(ctx, http.MethodGet, control.Applied, nil, nil, &recs)
	return recs, err
}

// log asks the node for the entries in its log store.
func (p *process) log(ctx context.Context) ([]control.Entry, error) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	var entries []control.Entry
	err := p.call(ctx, http.MethodGet, control.GetLog, nil, nil, &entries)
	return entries, err
}

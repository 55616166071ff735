package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"sync"
	"time"
)

const stopTimeout = 15 * time.Second

// A process holds the command line of one node, and the child process while the node runs. The node
// exits even if the demo is killed, because it stops when its standard input, a pipe from the demo,
// is closed.
type process struct {
	id       string
	binary   string
	args     []string
	httpAddr string
	logPath  string

	mu         sync.Mutex
	cmd        *exec.Cmd // nil if not running
	stdin      io.WriteCloser
	exited     chan struct{} // closed after the process has ended and err is set
	err        error
	isStopping bool        // kill or stop was called, so the exit is expected
	crashed    func(error) // called if the process exits unexpectedly
}

func (p *process) start() error {
	p.mu.Lock()
	defer p.mu.Unlock()
	log, err := os.OpenFile(p.logPath, os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o644)
	if err != nil {
		return err
	}
	defer log.Close() // the child process has its own file descriptor
	cmd := exec.Command(p.binary, p.args...)
	cmd.Stdout, cmd.Stderr = log, log
	stdin, err := cmd.StdinPipe()
	if err != nil {
		return err
	}
	if err := cmd.Start(); err != nil {
		return fmt.Errorf("starting %s: %w", p.id, err)
	}
	p.cmd, p.stdin, p.exited, p.isStopping = cmd, stdin, make(chan struct{}), false
	go p.wait(cmd, p.exited)
	return nil
}

func (p *process) wait(cmd *exec.Cmd, exited chan struct{}) {
	err := cmd.Wait()
	p.mu.Lock()
	p.err, p.cmd = err, nil
	isStopping := p.isStopping
	p.mu.Unlock()
	close(exited)
	if !isStopping {
		p.crashed(fmt.Errorf("node %s has exited unexpectedly: %v", p.id, err))
	}
}

// kill ends the process at once (SIGKILL) and waits until it is gone.
func (p *process) kill() {
	p.mu.Lock()
	cmd, exited := p.cmd, p.exited
	p.isStopping = true
	p.mu.Unlock()
	if cmd == nil {
		return
	}
	cmd.Process.Kill() // Kill fails only if the process has just exited
	<-exited
}

// stop asks the process to shut down cleanly, and returns an error if it does not.
func (p *process) stop(ctx context.Context) error {
	p.mu.Lock()
	cmd, stdin, exited := p.cmd, p.stdin, p.exited
	p.isStopping = true
	p.mu.Unlock()
	if cmd == nil {
		return nil
	}
	stdin.Close()
	select {
	case <-exited:
	case <-ctx.Done():
		return ctx.Err()
	case <-time.After(stopTimeout):
		return fmt.Errorf("%s did not stop within %v", p.id, stopTimeout)
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.err != nil {
		return fmt.Errorf("%s stopped with an error: %w", p.id, p.err)
	}
	return nil
}

// newProcesses prepares three nodes that form a cluster when they are started.
func (d *demo) newProcesses() ([]*process, error) {
	addrs, err := freeAddresses(6)
	if err != nil {
		return nil, err
	}
	logs := filepath.Join(d.dir, "logs")
	if err := os.MkdirAll(logs, 0o755); err != nil {
		return nil, err
	}
	var all []*process
	for i := range 3 {
		id := fmt.Sprint("n", i+1)
		p := &process{
			id: id, binary: d.binary(), httpAddr: addrs[2*i],
			logPath: filepath.Join(logs, id+".log"),
			crashed: d.fail,
		}
		p.args = append(d.nodeFlags(), "-id", id, "-data", filepath.Join(d.dataDir(), id),
			"-http-addr", addrs[2*i], "-raft-addr", addrs[2*i+1],
			"-join", strings.Join([]string{addrs[1], addrs[3], addrs[5]}, ","))
		all = append(all, p)
	}
	return all, nil
}

// nodeFlags returns the flags that all nodes share. They make one snapshot due, well after the
// kill. By the time the killed node restarts, the leader has therefore compacted the entries that
// the node lacks, and the node must catch up from a snapshot.
func (d *demo) nodeFlags() []string {
	return []string{
		"-stop-on-eof",
		"-store", "wal",
		"-snapshot-interval", "250ms",
		"-snapshot-threshold", fmt.Sprint(d.snapshotThreshold()),
		"-trailing-logs", fmt.Sprint(d.trailingLogs()),
	}
}

func (d *demo) snapshotThreshold() int { return max(len(d.items)*9/10, 1) }
func (d *demo) trailingLogs() int      { return max(len(d.items)/40, 1) }

func (d *demo) binary() string {
	name := "kv"
	if runtime.GOOS == "windows" {
		name += ".exe"
	}
	return filepath.Join(d.dir, name)
}

func (d *demo) dataDir() string { return filepath.Join(d.dir, "data") }

// build compiles the kv command.
func (d *demo) build(ctx context.Context) error {
	cmd := exec.CommandContext(ctx, "go", "build", "-o", d.binary(), "github.com/hashicorp/raft/examples/kv")
	if out, err := cmd.CombinedOutput(); err != nil {
		return errors.Join(fmt.Errorf("go build: %w", err), errors.New(string(out)))
	}
	return nil
}

// killAll kills all nodes that still run.
func (d *demo) killAll() {
	for _, p := range d.nodes {
		p.kill()
	}
}

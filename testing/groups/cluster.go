//go:build linux

package main

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/rpc"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/testkit/child"
)

// cluster is the parent's view of the three hosts.
type cluster struct {
	options
	out       io.Writer
	processes [3]process
	histories []history // one for each group
}

// process is the parent's handle on one host. Its method call is safe for concurrent use.
type process struct {
	child.Server
	config childConfig
}

func startCluster(o options, dir string, out io.Writer) (*cluster, error) {
	c := &cluster{options: o, out: out, histories: make([]history, o.Groups)}
	var hosts []string
	for range c.processes {
		addr, err := child.FreeAddr()
		if err != nil {
			return c, err
		}
		hosts = append(hosts, addr)
	}
	for i := range c.processes {
		id := fmt.Sprint("h", i+1)
		c.processes[i].config = childConfig{o, id, filepath.Join(dir, id), hosts[i], hosts}
		c.processes[i].LogPath = filepath.Join(dir, id+".log")
	}
	if err := c.heal(); err != nil {
		return c, err
	}
	return c, c.awaitGroups()
}

func (c *cluster) stop() { _ = c.each((*process).Kill) }

// each calls do for all processes at the same time.
func (c *cluster) each(do func(*process) error) error {
	return forEach(len(c.processes), func(i int) error { return do(&c.processes[i]) })
}

// heal ends all faults, and waits until each host has opened its groups.
func (c *cluster) heal() error {
	return c.each(func(p *process) error {
		if p.Current() == nil {
			if err := p.start(); err != nil {
				return err
			}
		}
		return errors.Join(p.Resume(), p.call("Trouble", Trouble{}, nil))
	})
}

// stuckAfter is the time within which a group must work again after all faults have ended.
const stuckAfter = 2 * time.Minute

// awaitGroups waits until each group has committed a write, and has served a read on every host.
func (c *cluster) awaitGroups() error {
	return forEach(c.Groups, func(g int) error {
		deadline := time.Now().Add(stuckAfter)
		for step := 0; step <= len(c.processes); {
			p := &c.processes[(g+step)%len(c.processes)]
			switch err := c.operate(p, Operation{Group: g, Writes: step == 0, Timeout: stuckAfter}); {
			case err == nil:
				step++
			case isFatal(err), time.Now().After(deadline):
				return fmt.Errorf("group %d does not work on %s: %w", g, p.config.ID, err)
			}
		}
		return nil
	})
}

// isFatal reports whether an operation's error must fail the run, rather than lead to a retry.
func isFatal(err error) bool {
	return errors.Is(err, errNotLinearizable) || errors.Is(err, child.ErrHangs) || errors.Is(err, rpc.ErrShutdown)
}

// operate performs an operation on a host, and checks its result against the group's history.
func (c *cluster) operate(p *process, op Operation) error {
	h := &c.histories[op.Group]
	floor := h.begin(op.Writes)
	var value int64
	if err := p.call("Do", op, &value); err != nil {
		return err
	}
	return h.end(op.Writes, floor, value)
}

func (p *process) start() error {
	self, selfErr := os.Executable()
	config, configErr := json.Marshal(p.config)
	if err := errors.Join(selfErr, configErr); err != nil {
		return err
	}
	cmd := exec.Command(self)
	cmd.Env = append(os.Environ(), childVariable+"="+string(config))
	// A call that hangs must not keep the host alive.
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	return p.StartRPC(p.config.ID, cmd)
}

// call calls a method of the process's Child. The timeout is far longer than any timeout within the
// child.
func (p *process) call(method string, args, reply any) error {
	return p.Call(method, args, reply, 2*stuckAfter+p.config.Time)
}

func (p *process) leaders() (leaders []raft.LeaderInfo, err error) {
	err = p.call("Leaders", true, &leaders)
	return leaders, err
}

func (p *process) cut() error { return p.call("Trouble", Trouble{IsCut: true}, nil) }

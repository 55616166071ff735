//go:build linux

package main

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/rpc"
	"os"
	"os/exec"
	"path/filepath"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/hashicorp/raft"
)

// cluster is the parent's view of the three hosts.
type cluster struct {
	options
	out       io.Writer
	processes [3]process
	histories []history // one for each group
}

// process is the parent's handle on one host. Any goroutine may use call.
type process struct {
	config childConfig
	cmd    *exec.Cmd // nil while the host is down
	client atomic.Pointer[rpc.Client]
}

func startCluster(o options, dir string, out io.Writer) (*cluster, error) {
	c := &cluster{options: o, out: out, histories: make([]history, o.Groups)}
	var hosts []string
	for i := range c.processes {
		// With a loopback address of its own no other program takes the port of a host that is down.
		free, err := net.Listen("tcp", fmt.Sprintf("127.77.%d.%d:0", rand.IntN(256), i+1))
		if err != nil {
			return c, err
		}
		hosts = append(hosts, free.Addr().String())
		free.Close()
	}
	for i := range c.processes {
		id := fmt.Sprint("h", i+1)
		c.processes[i].config = childConfig{o, id, filepath.Join(dir, id), hosts[i], hosts}
	}
	if err := c.heal(); err != nil {
		return c, err
	}
	return c, c.awaitGroups()
}

func (c *cluster) stop() { _ = c.each((*process).kill) }

// each calls do for all processes at the same time.
func (c *cluster) each(do func(*process) error) error {
	return forEach(len(c.processes), func(i int) error { return do(&c.processes[i]) })
}

// heal ends all faults, and waits until each host has opened its groups.
func (c *cluster) heal() error {
	return c.each(func(p *process) error {
		if p.cmd == nil {
			if err := p.start(); err != nil {
				return err
			}
		}
		return errors.Join(p.resume(), p.call("Trouble", Trouble{}, nil))
	})
}

// stuckAfter is how long a group may take to work again when all faults are over.
const stuckAfter = 2 * time.Minute

// awaitGroups waits until each group has taken a write, and a read on every host.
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

// isFatal reports whether an operation on a running host must not be repeated after an error.
func isFatal(err error) bool {
	return errors.Is(err, errNotLinearizable) || errors.Is(err, errHangs) || errors.Is(err, rpc.ErrShutdown)
}

// operate carries out an operation on a host, and checks its result against the group's history.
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
	logFile, err := os.OpenFile(p.config.Dir+".log", os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	if err != nil {
		return err
	}
	defer logFile.Close()
	cmd := exec.Command(self)
	cmd.Env, cmd.Stderr = append(os.Environ(), childVariable+"="+string(config)), logFile
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	in, inErr := cmd.StdinPipe()
	out, outErr := cmd.StdoutPipe()
	if err := errors.Join(selfErr, configErr, inErr, outErr); err != nil {
		return err
	}
	p.client.Store(rpc.NewClient(pipes{out, in}))
	if err := cmd.Start(); err != nil {
		return err
	}
	p.cmd = cmd
	return nil
}

var errHangs = errors.New("the call does not return")

// call calls a method of the process's Child. It gives up long after any timeout of the child's own has passed.
func (p *process) call(method string, args, reply any) error {
	select {
	case c := <-p.client.Load().Go("Child."+method, args, reply, make(chan *rpc.Call, 1)).Done:
		return c.Error
	case <-time.After(2*stuckAfter + p.config.Time):
		return fmt.Errorf("%s on %s: %w", method, p.config.ID, errHangs)
	}
}

func (p *process) leaders() (leaders []raft.LeaderInfo, err error) {
	err = p.call("Leaders", true, &leaders)
	return leaders, err
}

// kill ends the process, and fails if that had ended by itself.
func (p *process) kill() error {
	cmd := p.cmd
	if cmd == nil {
		return nil
	}
	p.cmd = nil
	_ = cmd.Process.Kill()
	if err := cmd.Wait(); cmd.ProcessState.Exited() {
		return fmt.Errorf("%s has ended by itself: %v", p.config.ID, err)
	}
	return nil
}

func (p *process) cut() error    { return p.call("Trouble", Trouble{IsCut: true}, nil) }
func (p *process) pause() error  { return p.cmd.Process.Signal(syscall.SIGSTOP) }
func (p *process) resume() error { return p.cmd.Process.Signal(syscall.SIGCONT) }

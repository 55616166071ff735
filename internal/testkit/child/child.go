//go:build unix

package child

import (
	"io"
	"os"
	"os/exec"
	"sync/atomic"
	"syscall"
)

// A Child is one run of a process. Its methods may be called from any goroutine.
type Child struct {
	cmd    *exec.Cmd
	stdin  io.WriteCloser
	killed atomic.Bool
	exited chan struct{} // closed when the process is gone and cmd.ProcessState is set
}

// Start starts cmd in its own process group, so that a signal from the terminal reaches only the
// parent. The child exits when the parent does. For that to work, cmd must exit at the end of its
// standard input, which is a pipe that closes when the parent exits. Even a child that was
// suspended by a signal exits, because the system sends SIGHUP and SIGCONT to a stopped process
// group that has lost its parent.
func Start(cmd *exec.Cmd) (*Child, error) {
	if cmd.SysProcAttr == nil {
		cmd.SysProcAttr = new(syscall.SysProcAttr)
	}
	cmd.SysProcAttr.Setpgid = true
	stdin, err := cmd.StdinPipe()
	if err != nil {
		return nil, err
	}
	if err := cmd.Start(); err != nil {
		return nil, err
	}
	c := &Child{cmd: cmd, stdin: stdin, exited: make(chan struct{})}
	go c.wait()
	return c, nil
}

func (c *Child) wait() {
	_ = c.cmd.Wait() // cmd.ProcessState records how the process ended
	close(c.exited)
}

// Pid returns the ID of the process. After the process has exited, the system may give the ID to
// another process.
func (c *Child) Pid() int { return c.cmd.Process.Pid }

// Signal sends a signal to the process, and fails if the process has exited.
func (c *Child) Signal(s os.Signal) error { return c.cmd.Process.Signal(s) }

// Kill ends the process with SIGKILL and waits until the process has exited. Kill may be called
// more than once.
func (c *Child) Kill() {
	c.killed.Store(true)
	_ = c.cmd.Process.Kill() // Kill fails only if the process has exited already
	_ = c.stdin.Close()
	<-c.exited
}

// Exited returns a channel that is closed when the process has exited.
func (c *Child) Exited() <-chan struct{} { return c.exited }

// Crashed returns the exit state of a process that has ended for any reason other than Kill. It
// returns nil otherwise.
func (c *Child) Crashed() *os.ProcessState {
	select {
	case <-c.exited:
	default:
		return nil
	}
	status, ok := c.cmd.ProcessState.Sys().(syscall.WaitStatus)
	if c.killed.Load() && ok && status.Signaled() && status.Signal() == syscall.SIGKILL {
		return nil
	}
	return c.cmd.ProcessState
}

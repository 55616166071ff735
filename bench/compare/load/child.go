package load

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
)

// A Child is another process of this program. Parent and child exchange JSON values over the
// child's standard input and output. The child must exit when its input ends, because its parent
// has then finished or died.
type Child struct {
	cmd   *exec.Cmd
	stdin io.Closer
	out   *json.Encoder
	in    *json.Decoder
}

// childEnv is set in the environment of a child.
const childEnv = "RAFT_COMPARE_CHILD"

// IsChild reports whether this process is a [Child]. A program that starts children calls IsChild
// first in main.
func IsChild() bool { return os.Getenv(childEnv) != "" }

// StartChild starts a child with the given arguments. It fails in a child, so that a program that
// forgets to call [IsChild] cannot start processes without end.
func StartChild(args ...string) (*Child, error) {
	if IsChild() {
		return nil, errors.New("a child process tried to start a child of its own; main must check load.IsChild first")
	}
	c, err := startChild(childEnv, args)
	if err != nil {
		return nil, fmt.Errorf("starting a process: %w", err)
	}
	return c, nil
}

// startChild starts this program again, with the environment variable role set.
func startChild(role string, args []string) (*Child, error) {
	name, err := os.Executable()
	if err != nil {
		return nil, err
	}
	cmd := exec.Command(name, args...)
	cmd.Env = append(os.Environ(), role+"=1")
	cmd.Stderr = os.Stderr
	stdin, err := cmd.StdinPipe()
	if err != nil {
		return nil, err
	}
	stdout, err := cmd.StdoutPipe()
	if err != nil {
		return nil, err
	}
	return &Child{cmd: cmd, stdin: stdin, out: json.NewEncoder(stdin), in: json.NewDecoder(stdout)}, cmd.Start()
}

// Send sends v to the child.
func (c *Child) Send(v any) error { return c.out.Encode(v) }

// Receive waits for a value from the child and decodes it into v, which must be a pointer.
func (c *Child) Receive(v any) error { return c.in.Decode(v) }

// Kill kills the child and waits until it has exited.
func (c *Child) Kill() error {
	err := c.cmd.Process.Kill()
	_ = c.cmd.Wait() // The error only says that the child was killed.
	return err
}

// Stop closes the child's input and waits until the child has exited. It returns an error if the
// child has failed.
func (c *Child) Stop() error { return errors.Join(c.stdin.Close(), c.cmd.Wait()) }

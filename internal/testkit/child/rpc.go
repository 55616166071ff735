//go:build unix

package child

import (
	"errors"
	"fmt"
	"io"
	"net/rpc"
	"os"
	"os/exec"
	"time"
)

// This file lets a driver call the methods of a child process by net/rpc, over the child's standard
// input and output.

type pipes struct {
	io.Reader
	io.WriteCloser
}

// ServeRPC runs in a child process. It answers calls of the receiver's methods until the standard
// input ends.
func ServeRPC(receiver any) error {
	server := rpc.NewServer()
	if err := server.RegisterName("Child", receiver); err != nil {
		return err
	}
	server.ServeConn(pipes{os.Stdin, os.Stdout})
	return nil
}

// StartRPC is like Start, but for a program that calls [ServeRPC]. Later calls of [Server.Call] go
// to the new process.
func (s *Server) StartRPC(name string, cmd *exec.Cmd) error {
	out, err := cmd.StdoutPipe()
	if err != nil {
		return err
	}
	if err := s.Start(name, cmd); err != nil {
		return err
	}
	s.client.Store(rpc.NewClient(pipes{out, s.Current().stdin}))
	return nil
}

// ErrHangs is the error of a call that the process has not answered in time.
var ErrHangs = errors.New("the process does not answer")

// Call makes an RPC to the process that StartRPC started most recently. It fails if that process
// has exited.
func (s *Server) Call(method string, args, reply any, timeout time.Duration) error {
	select {
	case call := <-s.client.Load().Go("Child."+method, args, reply, make(chan *rpc.Call, 1)).Done:
		return call.Error
	case <-time.After(timeout):
		return fmt.Errorf("%s: %w within %v, see %s", method, ErrHangs, timeout, s.LogPath)
	}
}

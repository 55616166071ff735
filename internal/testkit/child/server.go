//go:build unix

package child

import (
	"errors"
	"fmt"
	"io"
	"net/rpc"
	"os"
	"os/exec"
	"sync"
	"sync/atomic"
	"syscall"
	"time"
)

// A Server is a member of a test cluster. Each start of the server runs a new process, and at most
// one of these processes runs at a time. All of them write to the same log file. A Server's methods
// may be called from any goroutine.
type Server struct {
	LogPath string // receives the standard error of every process

	// client is the connection to the process that StartRPC has started last.
	client atomic.Pointer[rpc.Client]

	mu       sync.Mutex
	name     string // the name of the latest process, for messages
	live     *Child // nil while the server is down
	runs     int
	mayFail  bool // the process may exit with code 1, see AllowFailure
	failures int
}

// ErrDown is returned by methods that need a running process when the server is down.
var ErrDown = errors.New("process is down")

// Start runs cmd as the server's next process, and returns without waiting for the process to
// answer. Start sets GORACE so that the process exits at its first data race. The argument name
// identifies the process in the log and in errors.
func (s *Server) Start(name string, cmd *exec.Cmd) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.live != nil {
		return fmt.Errorf("%s is already running", s.name)
	}
	log, err := os.OpenFile(s.LogPath, os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o644)
	if err != nil {
		return err
	}
	s.name = name
	s.runs++
	fmt.Fprintf(log, "=== run %d of %s\n", s.runs, name)
	// Wrapping the file makes package exec give the child a pipe instead of the file. The parent
	// then writes the log file, so a file size limit on the child does not affect the log.
	cmd.Stderr = struct{ *os.File }{log}
	cmd.Env = append(cmd.Environ(), "GORACE=halt_on_error=1")
	if s.live, err = Start(cmd); err != nil {
		log.Close()
		return fmt.Errorf("%s: %w", name, err)
	}
	go func(c *Child) {
		<-c.Exited()
		log.Close()
	}(s.live)
	return nil
}

// Current returns the running process, or nil while the server is down.
func (s *Server) Current() *Child {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.live
}

// Signal sends a signal to the process, and does not wait for its effect.
func (s *Server) Signal(sig os.Signal) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.live == nil {
		return s.explain(ErrDown)
	}
	return s.live.Signal(sig)
}

// Pause suspends the process, and Resume lets it continue.
func (s *Server) Pause() error  { return s.Signal(syscall.SIGSTOP) }
func (s *Server) Resume() error { return s.Signal(syscall.SIGCONT) }

// Kill ends the process, if there is one, with SIGKILL. It returns an error if the process had
// crashed before.
func (s *Server) Kill() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	err := s.checkAlive()
	if s.live != nil {
		s.live.Kill()
		s.live = nil
	}
	return err
}

// stopTimeout is how long Stop waits for the process to exit.
const stopTimeout = 30 * time.Second

// Stop sends a signal and waits until the process exits, which it must do with the given code.
func (s *Server) Stop(sig os.Signal, code int) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.live == nil {
		return s.explain(ErrDown)
	}
	if err := s.live.Signal(sig); err != nil {
		return s.explain(err)
	}
	select {
	case <-s.live.Exited():
	case <-time.After(stopTimeout):
		return s.explain(fmt.Errorf("did not end within %v of %v", stopTimeout, sig))
	}
	state := s.live.cmd.ProcessState
	s.live = nil
	if state.ExitCode() != code {
		return s.explain(fmt.Errorf("ended with %v", state))
	}
	return nil
}

// AllowFailure sets whether the process may exit with code 1, as it does when it cannot go on with
// a full disk. After such an exit the server is down, and CheckAlive reports no error.
func (s *Server) AllowFailure(allow bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.mayFail = allow
}

// AllowedFailures returns how many times a process has exited with code 1 while AllowFailure
// permitted that.
func (s *Server) AllowedFailures() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.failures
}

// CheckAlive returns an error if the process has ended by itself.
func (s *Server) CheckAlive() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.checkAlive()
}

func (s *Server) checkAlive() error {
	if s.live == nil {
		return nil
	}
	switch state := s.live.Crashed(); {
	case state == nil:
		return nil
	case s.mayFail && state.ExitCode() == 1:
		s.live = nil
		s.failures++
		return nil
	default:
		return s.explain(fmt.Errorf("ended by itself: %v", state))
	}
}

func (s *Server) explain(err error) error {
	return fmt.Errorf("%s: %w, see %s", s.name, err, s.LogPath)
}

// LogSize returns the current length of the log.
func (s *Server) LogSize() int64 {
	info, err := os.Stat(s.LogPath)
	if err != nil {
		return 0
	}
	return info.Size()
}

// LogSince returns what has been written to the log file after offset, which is an earlier result
// of LogSize.
func (s *Server) LogSince(offset int64) (string, error) {
	f, err := os.Open(s.LogPath)
	if err != nil {
		return "", err
	}
	defer f.Close()
	rest, err := io.ReadAll(io.NewSectionReader(f, offset, 1<<62))
	return string(rest), err
}

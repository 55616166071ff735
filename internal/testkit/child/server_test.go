//go:build unix

package child

import (
	"errors"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/hashicorp/raft/internal/testkit/need"
)

// startScript starts a server that runs a shell script.
func startScript(t *testing.T, script string) *Server {
	need.Tools(t, "sh", "cat")
	s := &Server{LogPath: filepath.Join(t.TempDir(), "log")}
	if err := s.Start("n1", exec.Command("sh", "-c", script)); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = s.Kill() })
	return s
}

func TestServerExits(t *testing.T) {
	for _, tt := range []struct {
		script         string
		allow, isCrash bool
	}{{"exit 1", false, true}, {"exit 1", true, false}, {"exit 2", true, true}} {
		s := startScript(t, tt.script)
		s.AllowFailure(tt.allow)
		<-s.Current().Exited()
		if err := s.Kill(); (err != nil) != tt.isCrash {
			t.Errorf("%+v: Kill returned %v", tt, err)
		}
		if err := s.Signal(syscall.SIGCONT); !errors.Is(err, ErrDown) {
			t.Errorf("%+v: Signal returned %v", tt, err)
		}
	}
}

func TestStopChecksExitCode(t *testing.T) {
	s := startScript(t, "exec cat")
	if err := s.Stop(syscall.SIGTERM, 0); err == nil || s.Current() != nil {
		t.Errorf("Stop of a process that dies of the signal returned %v", err)
	}
}

func TestCrashEndsAwait(t *testing.T) {
	s := startScript(t, "echo last words >&2; exit 3")
	m := NewMonitor[*Server, Status](nil, func() string { return "" }, 0, time.Minute)
	m.Watch(t.Context(), s, func(Poll) {})
	err := m.Await(t.Context(), "never", func() bool { return false })
	if err == nil || !strings.Contains(err.Error(), "n1: ended by itself: exit status 3") {
		t.Errorf("Await returned %v", err)
	}
	if log, err := s.LogSince(0); log != "=== run 1 of n1\nlast words\n" {
		t.Errorf("the log is %q, %v", log, err)
	}
}

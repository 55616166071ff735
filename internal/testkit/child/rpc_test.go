//go:build unix

package child

import (
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
	"time"
)

// Doubler provides the RPC methods that the child process of TestCall serves.
type Doubler struct{}

func (Doubler) Double(n int, twice *int) error { *twice = 2 * n; return nil }
func (Doubler) Hang(int, *int) error           { time.Sleep(patience); return nil }

// An RPC reaches the server's current process, also after a restart, and fails if that process
// hangs or has been killed.
func TestCall(t *testing.T) {
	const variable = "CHILD_TEST_RPC"
	if os.Getenv(variable) != "" {
		if err := ServeRPC(Doubler{}); err != nil {
			t.Fatal(err)
		}
		return
	}
	s := &Server{LogPath: filepath.Join(t.TempDir(), "log")}
	defer s.Kill()
	for run := range 2 {
		cmd := exec.Command(os.Args[0], "-test.run=^TestCall$")
		cmd.Env = append(os.Environ(), variable+"=1")
		if err := s.StartRPC("n1", cmd); err != nil {
			t.Fatal(err)
		}
		var twice int
		if err := s.Call("Double", run+1, &twice, patience); err != nil || twice != 2*(run+1) {
			t.Errorf("Double(%d) returned %d, %v", run+1, twice, err)
		}
		if err := s.Call("Hang", 0, nil, time.Millisecond); !errors.Is(err, ErrHangs) {
			t.Errorf("a call that hangs returned %v, want ErrHangs", err)
		}
		if err := s.Kill(); err != nil {
			t.Fatal(err)
		}
		if err := s.Call("Double", 1, &twice, patience); err == nil || errors.Is(err, ErrHangs) {
			t.Errorf("a call of a killed process returned %v, want an immediate error", err)
		}
	}
}

package load

import (
	"encoding/json"
	"errors"
	"os"
	"slices"
	"testing"
)

// TestMain acts as a child instead of running the tests if a test has started this process.
func TestMain(m *testing.M) {
	if IsChild() {
		os.Exit(beChild(os.Args[1:]))
	}
	os.Exit(m.Run())
}

// noTest is the first argument of every child process in these tests. The flag matches no test, so
// a child that misses the IsChild check still cannot run the tests and start further children.
const noTest = "-test.run=^$"

// beChild sends its arguments to the parent and then echoes every value that it receives. Its exit
// status is not zero if it has any argument besides noTest.
func beChild(args []string) (status int) {
	in, out := json.NewDecoder(os.Stdin), json.NewEncoder(os.Stdout)
	var said any = args
	for out.Encode(said) == nil && in.Decode(&said) == nil {
	}
	return len(args) - 1
}

func TestChild(t *testing.T) {
	c, err := StartChild(noTest)
	if err != nil {
		t.Fatal(err)
	}
	var args []string
	if err := c.Receive(&args); err != nil || !slices.Equal(args, []string{noTest}) {
		t.Errorf("the child reports the arguments %q, want only noTest (error: %v)", args, err)
	}
	for _, want := range []string{"one", "two"} {
		var got string
		err := errors.Join(c.Send(want), c.Receive(&got))
		if err != nil || got != want {
			t.Errorf("the parent sent %q, and the child echoed %q (error: %v)", want, got, err)
		}
	}
	if err := c.Stop(); err != nil {
		t.Errorf("stopping the child: %v", err)
	}
}

// Stop returns an error if the child has failed.
func TestChildFails(t *testing.T) {
	c, err := StartChild(noTest, "fail")
	if err != nil {
		t.Fatal(err)
	}
	if err := c.Stop(); err == nil {
		t.Error("Stop returned no error although the child failed")
	}
}

// StartChild fails in a child, so that processes cannot multiply without end.
func TestChildStartsNone(t *testing.T) {
	t.Setenv(childEnv, "1")
	if c, err := StartChild(noTest); err == nil {
		t.Errorf("StartChild succeeded in a child (Stop returned %v)", c.Stop())
	}
}

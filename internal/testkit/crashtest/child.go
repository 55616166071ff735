package crashtest

import (
	"errors"
	"os"
	"os/exec"
	"regexp"
	"strings"
	"syscall"
	"testing"
)

// childDir names the environment variable that is set when a test runs as a child process. Its
// value is the directory that the child must use.
const childDir = "RAFT_CRASHTEST_CHILD_DIR"

// skipped is the exit code by which a child process tells the parent test that it has called
// t.Skip.
const skipped = 77

// InChild runs the function part in a child process, and passes it an empty directory. InChild
// returns that directory once the child has exited. If part fails or skips, the calling test fails
// or skips too. The child reruns the calling test from the start, including the code before
// InChild. After part, the child exits without running cleanups, as if it had been killed.
func InChild(t *testing.T, part func(dir string)) (dir string) {
	t.Helper()
	if dir := os.Getenv(childDir); dir != "" {
		defer func() {
			if t.Skipped() {
				os.Exit(skipped)
			}
		}()
		if part(dir); !t.Failed() {
			os.Exit(0)
		}
		t.FailNow()
	}
	dir = t.TempDir()
	var path []string
	for name := range strings.SplitSeq(t.Name(), "/") {
		path = append(path, "^"+regexp.QuoteMeta(name)+"$")
	}
	cmd := exec.Command(os.Args[0], "-test.run="+strings.Join(path, "/"), "-test.count=1", "-test.timeout=3m")
	cmd.Env = append(os.Environ(), childDir+"="+dir)
	out, err := cmd.CombinedOutput()
	if exit, ok := errors.AsType[*exec.ExitError](err); ok && exit.ExitCode() == skipped {
		t.Skip("skipped in the child")
	}
	if err != nil {
		t.Fatalf("the child has failed: %v\n%s", err, out)
	}
	return dir
}

// FailFlushes makes every later fsync of this process fail with the given errno, while writes still
// reach the page cache. It skips the test on systems that can't do this. The effect can't be
// undone, so call it within InChild.
func FailFlushes(t *testing.T, number syscall.Errno) {
	t.Helper()
	if err := failFlushes(number); err != nil {
		t.Skip("flushes can't be made to fail here: ", err)
	}
}

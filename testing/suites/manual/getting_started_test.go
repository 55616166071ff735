//go:build unix

package manual

import (
	"bytes"
	"context"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/hashicorp/raft/internal/testkit/child"
	"github.com/hashicorp/raft/internal/testkit/need"
)

// TestGettingStarted follows each page that shows whole files of Go, and so builds a service.
func TestGettingStarted(t *testing.T) {
	need.Tools(t, "curl", "openssl")
	docs := os.DirFS("../../../docs")
	pages, err := fs.Glob(docs, "*/*.md")
	if err != nil || len(pages) == 0 {
		t.Fatalf("no pages: %v", err)
	}
	for _, page := range pages {
		guide, err := fs.ReadFile(docs, page)
		must(t, err)
		if bytes.Contains(guide, []byte("```go\npackage ")) {
			t.Run(page, func(t *testing.T) { follow(t, guide) })
		}
	}
}

// follow runs a page of the manual in an empty folder outside the repository. It compares each
// command's output with the command's "# prints" comment.
func follow(t *testing.T, guide []byte) {
	repository, err := filepath.Abs("../../..")
	if err != nil {
		t.Fatal(err)
	}
	text := strings.Replace(string(guide), "=../raft\n", "="+repository+"\n", 1)
	text = regexp.MustCompile(`127\.0\.0\.1:\d+`).ReplaceAllStringFunc(text, otherAddress(t))

	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
	defer cancel()
	bash := exec.CommandContext(ctx, "bash", "-euo", "pipefail", "-c", script(text))
	bash.Dir = t.TempDir()
	bash.Env = append(os.Environ(), "GOWORK=off", "GOFLAGS="+os.Getenv("GOFLAGS")+" -mod=mod")
	bash.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	bash.Cancel = func() error { return syscall.Kill(-bash.Process.Pid, syscall.SIGKILL) }
	// Use a file: the background servers would keep a pipe open, and Run would not return.
	output, err := os.Create(filepath.Join(t.TempDir(), "output"))
	if err != nil {
		t.Fatal(err)
	}
	defer output.Close()
	bash.Stdout, bash.Stderr = output, output
	err = bash.Run()
	_ = bash.Cancel() // kills the servers that the script has left running
	if err != nil {
		out, _ := os.ReadFile(output.Name())
		t.Fatalf("%v\n%s", err, out)
	}
}

// otherAddress returns a function that maps each address in the guide to a free address.
func otherAddress(t *testing.T) func(string) string {
	addresses := map[string]string{}
	return func(addr string) string {
		if addresses[addr] == "" {
			free, err := child.FreeAddr()
			if err != nil {
				t.Fatal(err)
			}
			addresses[addr] = free
		}
		return addresses[addr]
	}
}

var (
	fileOrCommands = regexp.MustCompile("(?ms)^```(sh|go)\n(.*?)^```$")
	file           = regexp.MustCompile("`(\\w+\\.go)`:\n\n$")
	prints         = regexp.MustCompile(`(?m)^(.*\S)\s+# prints (.*)$`)
)

// script turns a guide into a shell script that does what a reader would. The script runs the
// shell blocks, and writes each whole Go file under the name that the preceding line gives.
func script(guide string) string {
	var b strings.Builder
	b.WriteString("set -x\n")
	for _, m := range fileOrCommands.FindAllStringSubmatchIndex(guide, -1) {
		kind, text := guide[m[2]:m[3]], guide[m[4]:m[5]]
		if kind == "sh" {
			b.WriteString(prints.ReplaceAllString(text, `[ "$$($1)" = "$2" ]`))
			continue
		}
		if !strings.Contains("\n"+text, "\npackage ") {
			continue // TestManualShowsCompiledCode checks such an excerpt.
		}
		name := file.FindStringSubmatch(guide[:m[0]])
		fmt.Fprintf(&b, "cat >%s <<'END OF FILE'\n%sEND OF FILE\n", name[1], text)
	}
	return b.String()
}

package compat

import (
	"os"
	"strings"
	"testing"
)

// TestReadme checks that the code in docs/getting-started.md and README.md matches examples
// that are built and tested.
func TestReadme(t *testing.T) {
	read := func(name string) string {
		b, err := os.ReadFile("../../../" + name)
		if err != nil {
			t.Fatal(err)
		}
		return string(b)
	}
	guide := read("docs/getting-started.md")
	service, test := read("examples/counter/main.go"), read("examples/counter/main_test.go")
	if !strings.Contains(guide, service) {
		t.Error("docs/getting-started.md must show examples/counter/main.go as it is")
	}
	if !strings.Contains(guide, test) {
		t.Error("docs/getting-started.md must show the test of examples/counter as it is")
	}

	// The README's counter consists of lines of raftstate's Example, in their order.
	_, code, _ := strings.Cut(read("README.md"), "```go\n")
	code, _, isShown := strings.Cut(code, "```")
	if !isShown {
		t.Error("README.md must show the counter on raftstate")
	}
	rest := read("raftstate/example_test.go")
	for line := range strings.Lines(code) {
		line, _, _ = strings.Cut(line, "//")
		var isFound bool
		if _, rest, isFound = strings.Cut(rest, strings.TrimSpace(line)+"\n"); !isFound {
			t.Fatalf("raftstate/example_test.go lacks this line of README.md: %s", line)
		}
	}
}

package compat

import (
	"os"
	"regexp"
	"strings"
	"testing"
)

// TestReadme checks that the code in the tutorial and in README.md matches examples
// that are built and tested.
func TestReadme(t *testing.T) {
	read := func(name string) string {
		b, err := os.ReadFile("../../../" + name)
		if err != nil {
			t.Fatal(err)
		}
		return string(b)
	}
	guide := read("docs/tutorial/first-service.md")
	service, test := read("examples/counter/main.go"), read("examples/counter/main_test.go")
	if !strings.Contains(guide, service) {
		t.Error("docs/tutorial/first-service.md must show examples/counter/main.go as it is")
	}
	if !strings.Contains(guide, test) {
		t.Error("docs/tutorial/first-service.md must show the test of examples/counter as it is")
	}

	// Each of the README's blocks of Go consists of lines of one example, in their order.
	examples := []string{"examples/counter/main.go", "raftnode/example_test.go"}
	blocks := strings.Split(read("README.md"), "```go\n")[1:]
	if len(blocks) != len(examples) {
		t.Fatalf("README.md has %d blocks of Go, want one for each of %q", len(blocks), examples)
	}
	comment := regexp.MustCompile(` *//.*`)
	for i, block := range blocks {
		code, _, _ := strings.Cut(block, "```")
		rest := comment.ReplaceAllString(read(examples[i]), "")
		for line := range strings.Lines(comment.ReplaceAllString(code, "")) {
			var isFound bool
			if _, rest, isFound = strings.Cut(rest, strings.TrimSpace(line)+"\n"); !isFound {
				t.Fatalf("%s lacks this line of README.md: %s", examples[i], line)
			}
		}
	}
}

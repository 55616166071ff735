package compat

import (
	"os"
	"strings"
	"testing"
)

// TestReadme checks that the code in docs/getting-started.md matches examples/counter, which is built and tested.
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
}

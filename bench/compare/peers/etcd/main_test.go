package main

import (
	"os"
	"testing"

	"github.com/hashicorp/raft/bench/compare/load"
)

// TestMain runs a node instead of the tests if a test has started this process as its child.
func TestMain(m *testing.M) {
	if load.IsChild() {
		main()
		return
	}
	os.Exit(m.Run())
}

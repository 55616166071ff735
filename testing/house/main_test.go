// Package house checks the source code and the documents against rules that no compiler enforces.
package house

import (
	"log"
	"os"
	"testing"
)

// TestMain lets the tests name files from the top of the repository.
func TestMain(m *testing.M) {
	if err := os.Chdir("../.."); err != nil {
		log.Fatal(err)
	}
	m.Run()
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// Package house checks the source code and the documents against rules that no compiler enforces.
package house

import "testing"

// enterRepository lets a test name files from the top of the repository. TestMain cannot do that:
// Go's test cache would miss the change of directory, and not notice when the files change.
func enterRepository(t *testing.T) { t.Chdir("../..") }

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

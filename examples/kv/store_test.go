package main

import (
	"strings"
	"testing"
)

// openStore refuses a directory that holds another kind of log store. Otherwise the node would
// overlook the existing log and start with an empty one.
func TestOtherStoreIsRefused(t *testing.T) {
	for _, first := range storeNames() {
		dir := t.TempDir()
		s, err := openStore(dir, first)
		if err != nil {
			t.Fatal(err)
		}
		if err := s.Close(); err != nil {
			t.Error(err)
		}
		for _, second := range storeNames() {
			s, err := openStore(dir, second)
			switch {
			case second != first && (err == nil || !strings.Contains(err.Error(), "start the node with -store "+first)):
				t.Errorf("opening a %s directory with -store %s returns %v, want a refusal", first, second, err)
			case second == first && err != nil:
				t.Error(err)
			case err == nil:
				s.Close()
			}
		}
	}
}

package main

import (
	"testing"

	"github.com/hashicorp/raft/internal/testkit/race"
)

// Whatever a service's own parts can rely on with hashicorp/raft they can rely on here, or
// docs/compatibility.md says why not. With -race this library is built with the detector, and a
// race ends a history.
func TestSeams(t *testing.T) {
	rows, err := compare(t.Context(), ".", race.Enabled)
	if err != nil {
		t.Fatal(err)
	}
	explained, err := explanations()
	if err != nil {
		t.Fatal(err)
	}
	for _, r := range rows {
		differences := r.differences()
		if len(differences) > 0 {
			delete(explained, [2]string{r.part, r.fact})
		}
		if r.bad() {
			t.Errorf("%s: %s: %s", r.part, r.fact, cell(differences))
		}
	}
	for fact := range explained {
		t.Errorf("%s explains a difference that there is not: %s: %s", document, fact[0], fact[1])
	}
}

package main

import (
	"testing"

	"github.com/hashicorp/raft/internal/testkit/race"
)

// A service's own stores, FSM or transport may rely on a behaviour of hashicorp/raft. This library
// must show each such behaviour too, unless the manual explains why it does not. With
// -race this library is built with the race detector, and a data race fails the history.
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
		t.Errorf("%s explains a difference that does not exist; remove the item: %s: %s", document, fact[0], fact[1])
	}
}

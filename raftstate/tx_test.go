package raftstate

import (
	"fmt"
	"testing"
)

// noteVersion notes Tx.Version, and then assigns to it.
type noteVersion struct{}

func (noteVersion) Apply(s *bank, tx *Tx) (struct{}, error) {
	s.Notes = append(s.Notes, fmt.Sprint(tx.Version))
	tx.Version = 2
	return struct{}{}, nil
}

func TestTxVersion(t *testing.T) {
	m := New[bank]("bank", Commands{"version": noteVersion{}}, Commands{"add": add{}}, Commands{"fail": fail{}}).BeginWith(nil)
	runCluster(t, m, 3, func(t *testing.T, c *cluster[bank]) {
		mustCall(c, 0, noteVersion{})
		must(t, c.at(0).Node.RequireVersion(c.context(), 2))
		mustCall(c, 0, noteVersion{})
		_, err := Call(c.context(), c.at(0), fail{})
		matches(t, err, []error{errNoPayee})
		mustCall(c, 0, noteVersion{})
		mustCall(c, 0, add{1})
		must(t, c.at(0).Node.Snapshot().Error())
		mustCall(c, 0, noteVersion{})

		c.restart(0) // This server restores its snapshot.
		c.restart(1) // This server replays its log.
		for i := range 3 {
			same(t, c.read(i).Notes, []string{"0", "0", "0", "1"})
		}
	})
}

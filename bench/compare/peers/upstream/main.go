// Command upstream is the benchmark program for hashicorp/raft v1.7.3. It must be built with
// -modfile upstream.mod.
package main

import (
	"log"
	"path/filepath"
	"runtime/debug"
	"slices"

	raftboltdb "github.com/hashicorp/raft-boltdb/v2"
	"github.com/hashicorp/raft/bench/compare/hashi"
)

func main() {
	if info, ok := debug.ReadBuildInfo(); ok && slices.ContainsFunc(info.Deps, isLocalRaft) {
		log.Fatal("this program was built with the library of this repository instead of hashicorp/raft; build it with -modfile upstream.mod")
	}
	hashi.Main(hashi.Library{
		Stores: map[string]hashi.OpenStore{"bolt": openBolt},
	})
}

func isLocalRaft(m *debug.Module) bool {
	return m.Path == "github.com/hashicorp/raft" && m.Replace != nil && m.Replace.Path != m.Path
}

// boltStore counts two flushes for each transaction.
type boltStore struct {
	hashi.Counting
	boltMethods
}

type boltMethods struct{ *raftboltdb.BoltStore }

func openBolt(dir string, flushes *hashi.Flushes) (hashi.Store, error) {
	s, err := raftboltdb.NewBoltStore(filepath.Join(dir, "raft.db"))
	return &boltStore{hashi.NewCounting(s, flushes, hashi.BoltCosts), boltMethods{s}}, err
}

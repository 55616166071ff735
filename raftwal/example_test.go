package raftwal_test

import (
	"fmt"
	"log"
	"os"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/raftwal"
)

// One store is both the LogStore and the StableStore of a server.
func Example() {
	dir, err := os.MkdirTemp("", "example")
	if err != nil {
		log.Fatal(err)
	}
	defer os.RemoveAll(dir)

	store, err := raftwal.Open(dir)
	if err != nil {
		log.Fatal(err)
	}
	defer store.Close() // A service closes the store after Raft.Shutdown.

	// A service passes these two to raft.NewRaft, which then makes calls like the following.
	var logs raft.LogStore = store
	var stable raft.StableStore = store

	if err := stable.SetUint64([]byte("CurrentTerm"), 1); err != nil {
		log.Fatal(err)
	}
	if err := logs.StoreLog(&raft.Log{Index: 1, Term: 1, Data: []byte("color=green")}); err != nil {
		log.Fatal(err)
	}
	fmt.Println(logs.LastIndex())
	// Output: 1 <nil>
}

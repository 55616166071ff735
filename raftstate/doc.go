// Package raftstate replicates a Go value, so that a service consists of its business logic.
//
// A service declares a type for its state and a type for each [Command], and passes them to [New].
// [Machine.Open] starts a server. On any server, [Call] applies a command once, [Replica.Read]
// returns the current state, and [Replica.Watch] follows its changes. A command is a transaction,
// and can set a timer with [Tx.After] or [Tx.Lease]. The package does the encoding, locking,
// snapshots, digests and retries. Package [github.com/hashicorp/raft/raftstate/statetest] tests a
// service, and [Machine.Replay] shows what each command in a server's log did.
//
// The state must fit in memory. For a state in a database, implement [raft.DurableFSM] instead.
//
// # Values
//
// States, commands and results consist of booleans, strings, floats, integers of a fixed size,
// [time.Time], and of arrays, slices, [Map]s and structs of these. All fields must be exported. New
// refuses pointers, Go maps, interfaces, recursive types, int and uint, because these would let
// servers differ. The state starts as its zero value.
//
// Values are copied whenever they enter or leave the state, and a copy is exactly the value that a
// snapshot would restore: times are in UTC, and empty slices are nil. Slices are copied at each
// access, so keep anything that grows in a Map, which is copied in constant time. But each copy
// that is kept in the state is written whole into a snapshot, and loaded whole. Tags and methods
// for package encoding/json have no effect on the stored form.
//
// # Determinism
//
// Every server runs every command, and must get the same result. A command may use only its own
// fields, the state and its [Tx]: no clock, random number, global variable, or range over a Go map.
// Floating-point arithmetic can differ between types of CPU, so count money in integers. A new
// Go can bring other Unicode tables, so validate text and change its case before the call.
//
// # Upgrades
//
// Old and new binaries apply the same log. So a released command is frozen, with the types inside
// it, and even a new validation or the fix of a panic needs a new version: see [New] and
// [Tx.Version]. The file docs/guides/raftstate-upgrades.md in this module has the rules, and a
// tested recipe for each usual change.
package raftstate

package rafttest

import (
	"context"
	"io"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/testing/internal/gate"
)

// heldBy wraps fsm so that it can be paused: every call blocks while g is held. The wrapper has
// exactly the optional methods that fsm has.
func heldBy(fsm raft.FSM, g *gate.Gate) raft.FSM {
	h := &heldFSM{fsm, g}
	batching, isBatching := fsm.(raft.BatchingFSM)
	store, isStore := fsm.(raft.ConfigurationStore)
	durable, isDurable := fsm.(raft.DurableFSM)
	digesting, isComparable := asComparable(fsm)
	batches, configurations := heldBatches{batching, g}, heldConfigurations{store, g}
	disk, digests := heldDisk{durable, g}, heldDigests{digesting, g}
	switch [4]bool{isBatching, isStore, isDurable, isComparable} {
	case [4]bool{true, true, true, true}:
		return struct {
			*heldFSM
			heldBatches
			heldConfigurations
			heldDisk
			heldDigests
		}{h, batches, configurations, disk, digests}
	case [4]bool{true, true, true, false}:
		return struct {
			*heldFSM
			heldBatches
			heldConfigurations
			heldDisk
		}{h, batches, configurations, disk}
	case [4]bool{true, true, false, true}:
		return struct {
			*heldFSM
			heldBatches
			heldConfigurations
			heldDigests
		}{h, batches, configurations, digests}
	case [4]bool{true, true, false, false}:
		return struct {
			*heldFSM
			heldBatches
			heldConfigurations
		}{h, batches, configurations}
	case [4]bool{true, false, true, true}:
		return struct {
			*heldFSM
			heldBatches
			heldDisk
			heldDigests
		}{h, batches, disk, digests}
	case [4]bool{true, false, true, false}:
		return struct {
			*heldFSM
			heldBatches
			heldDisk
		}{h, batches, disk}
	case [4]bool{true, false, false, true}:
		return struct {
			*heldFSM
			heldBatches
			heldDigests
		}{h, batches, digests}
	case [4]bool{true, false, false, false}:
		return struct {
			*heldFSM
			heldBatches
		}{h, batches}
	case [4]bool{false, true, true, true}:
		return struct {
			*heldFSM
			heldConfigurations
			heldDisk
			heldDigests
		}{h, configurations, disk, digests}
	case [4]bool{false, true, true, false}:
		return struct {
			*heldFSM
			heldConfigurations
			heldDisk
		}{h, configurations, disk}
	case [4]bool{false, true, false, true}:
		return struct {
			*heldFSM
			heldConfigurations
			heldDigests
		}{h, configurations, digests}
	case [4]bool{false, true, false, false}:
		return struct {
			*heldFSM
			heldConfigurations
		}{h, configurations}
	case [4]bool{false, false, true, true}:
		return struct {
			*heldFSM
			heldDisk
			heldDigests
		}{h, disk, digests}
	case [4]bool{false, false, true, false}:
		return struct {
			*heldFSM
			heldDisk
		}{h, disk}
	case [4]bool{false, false, false, true}:
		return struct {
			*heldFSM
			heldDigests
		}{h, digests}
	default:
		return h
	}
}

type heldFSM struct {
	fsm  raft.FSM
	gate *gate.Gate
}

func (h *heldFSM) Apply(log *raft.Log) any {
	h.gate.Pass(nil)
	return h.fsm.Apply(log)
}

func (h *heldFSM) Snapshot() (raft.FSMSnapshot, error) {
	h.gate.Pass(nil)
	return h.fsm.Snapshot()
}

func (h *heldFSM) Restore(snapshot io.ReadCloser) error {
	h.gate.Pass(nil)
	return h.fsm.Restore(snapshot)
}

type heldBatches struct {
	batching raft.BatchingFSM
	held     *gate.Gate
}

func (h heldBatches) ApplyBatch(logs []*raft.Log) []any {
	h.held.Pass(nil)
	return h.batching.ApplyBatch(logs)
}

type heldConfigurations struct {
	store raft.ConfigurationStore
	held  *gate.Gate
}

func (h heldConfigurations) StoreConfiguration(index uint64, configuration raft.Configuration) {
	h.held.Pass(nil)
	h.store.StoreConfiguration(index, configuration)
}

type heldDisk struct {
	durable raft.DurableFSM
	held    *gate.Gate
}

func (h heldDisk) LastDurable() (index, term uint64, err error) {
	h.held.Pass(nil)
	return h.durable.LastDurable()
}

func (h heldDisk) RestoreAt(snapshot io.ReadCloser, index, term uint64) error {
	h.held.Pass(nil)
	return h.durable.RestoreAt(snapshot, index, term)
}

type heldDigests struct {
	digesting raft.ComparableFSM
	held      *gate.Gate
}

func (h heldDigests) Digest() (string, func(context.Context) ([]byte, error)) {
	h.held.Pass(nil)
	return h.digesting.Digest()
}

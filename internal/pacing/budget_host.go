package pacing

import (
	"sync"
	"sync/atomic"
)

// DefaultBytes is the size of a host's budget unless its owner sets another.
const DefaultBytes = 64 << 20

// SnapshotsAtOnce is how many snapshots a host sends to one destination at a time.
const SnapshotsAtOnce = 4

// Budget is the memory and traffic budget that all Raft groups of a process share.
type Budget struct {
	Proposals Pool // entries that are queued, or appended and not applied
	Cache     Pool // other entries in memory, which can be read from the disk again
	SendRate  Rate // limits the combined rate of snapshots to all destinations

	applyBytes atomic.Int64

	mu           sync.Mutex
	size         int
	destinations map[string]*Destination
}

// Destination holds the limits on data in flight to one other host. Each host has its own limits,
// so a slow host does not delay the others. Catch-up traffic has its own limit too, so groups that
// are behind do not delay groups that are up to date.
type Destination struct {
	Current   *Lane // bytes of entries that were sent from memory
	CatchUp   *Lane // bytes of entries that were read from the disk
	Snapshots *Lane // the number of snapshot transfers
}

// NewBudget returns a budget of DefaultBytes.
func NewBudget() *Budget {
	h := new(Budget)
	h.Resize(DefaultBytes)
	return h
}

// Resize sets the size of the budget in bytes. A Destination that [Budget.To] has already returned
// keeps its old limits.
func (h *Budget) Resize(bytes int) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.size, h.destinations = bytes, map[string]*Destination{}
	h.Proposals.Resize(bytes / 4)
	h.Proposals.Reserve(bytes / 8)
	h.Cache.Resize(bytes / 8)
	h.applyBytes.Store(int64(min(max(bytes/1024, 4<<10), 256<<10)))
}

// ApplyBytes returns how many bytes of entries each group may pass to its state machine at a time.
// It does not depend on the other groups: smaller batches would only make a busy host slower still.
func (h *Budget) ApplyBytes() int { return int(h.applyBytes.Load()) }

// To returns the limits on data in flight to the host with the given ID.
func (h *Budget) To(id string) *Destination {
	h.mu.Lock()
	defer h.mu.Unlock()
	d := h.destinations[id]
	if d == nil {
		d = &Destination{NewLane(h.size / 4), NewLane(h.size / 8), NewLane(SnapshotsAtOnce)}
		h.destinations[id] = d
	}
	return d
}

// Use reports how much of each part of a budget is in use. The last three fields are totals over
// all destinations.
type Use struct{ Proposals, Cache, Current, CatchUp, Snapshots int }

// InUse returns how much of each part of the budget the Raft groups are using now.
func (h *Budget) InUse() Use {
	h.mu.Lock()
	defer h.mu.Unlock()
	u := Use{Proposals: h.Proposals.Used(), Cache: h.Cache.Used()}
	for _, d := range h.destinations {
		u.Current += d.Current.InFlight()
		u.CatchUp += d.CatchUp.InFlight()
		u.Snapshots += d.Snapshots.InFlight()
	}
	return u
}

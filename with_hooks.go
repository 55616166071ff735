package raft

import (
	"context"
	"time"

	"github.com/hashicorp/raft/internal/health"
	"github.com/hashicorp/raft/internal/metrics"
	"github.com/hashicorp/raft/internal/private"
)

// hooks implements [private.Node], which describes the methods, so that Raft need not export them.
type hooks struct{ r *Raft }

func init() {
	private.NodeOf = func(r any) private.Node { return hooks{r.(*Raft)} }
}

func (h hooks) WatchCondition(c health.Conditions, cause func() error) { h.r.watched.add(c, cause) }
func (h hooks) Totals() *metrics.Totals                                { return h.r.ownTotals() }
func (h hooks) ShortenLog()                                            { h.r.sendToMainLoop(shortenLogEvent{}) }
func (h hooks) LeadAlone()                                             { h.r.sendToMainLoop(leadAloneEvent{}) }
func (h hooks) StopAndAnswer(ctx context.Context, cause error)         { h.r.stopAndAnswer(ctx, cause) }
func (h hooks) AttachService(service private.Service)                  { h.r.service.Store(&service) }
func (h hooks) NextRefusal() <-chan struct{}                           { return h.r.refusals.Next() }

// AwaitStep blocks until the main loop takes an event that is harmless at any time.
func (h hooks) AwaitStep() { h.r.sendToMainLoop(callsEvent{}) }

func (h hooks) WatchAppends(note any) {
	h.r.appendWatch.watcher.Store(new(note.(func([]*Log, uint64))))
}

func (h hooks) WatchCutOff(ctx context.Context) (<-chan health.Conditions, time.Duration) {
	return h.r.cutOff.Subscribe(ctx), h.r.config.Load().electionAllowance()
}

func (h hooks) Gauges() private.Gauges {
	r := h.r
	if r.shared == nil {
		return private.Gauges{}
	}
	gauges := private.Gauges{IsStalled: r.status().stall.Counts(time.Now(), r.appliedIndex()), LastBackup: r.lastBackup.Load()}
	if service := r.service.Load(); service != nil {
		gauges.Service = new((*service).Gauges())
	}
	return gauges
}

func (h hooks) ReplaceLostSnapshot() {
	if isSnapshotLost(h.r.snaps, h.r.status().snap.index) {
		f := new(snapshotFuture)
		f.init()
		h.r.submit(&replacementCall{future: f}, f.respond)
		_ = f.Error() // the node logs a failure
	}
}

func (h hooks) AskWhetherRemoved(ctx context.Context, id, address string) {
	r, to, resp := h.r, Server{ID: ServerID(id), Address: ServerAddress(address)}, new(ForwardResponse)
	req := r.withHeader(plainRequest(ForwardMembership))
	if r.forwarder.Forward(ctx, to.ID, to.Address, req, resp) == nil && resp.Cluster == uint64(r.currentClusterID().Bound()) {
		r.sendToMainLoop(r.identified(to, nil, resp, nil))
	}
}

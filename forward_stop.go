package raft

import (
	"context"
	"sync"
	"time"

	"github.com/hashicorp/raft/internal/private"
	"github.com/hashicorp/raft/internal/transport"
)

// This file lets a server stop without cutting off forwarded commands, whose senders would not
// know whether they have taken effect.

func init() {
	private.AwaitAnswers = awaitAnswers
	private.StopAndAnswer = func(ctx context.Context, node any) { node.(*Raft).stopAndAnswer(ctx) }
}

func awaitAnswers(ctx context.Context, trans any) {
	if t, ok := trans.(interface{ awaitAnswers(context.Context) }); ok {
		t.awaitAnswers(ctx)
	}
}

// stopAndAnswer stops the node, which refuses the commands that it has not appended, and waits
// until the answers have left. The transport stays open.
func (s *shared) stopAndAnswer(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, transport.AnswerPatience)
	defer cancel()
	// A follower goes on forwarding to a former leader until it hears of the new term.
	st := s.status()
	var asked sync.WaitGroup
	for _, last := range s.received.since(time.Now().Add(-s.config.Load().ElectionTimeout)) {
		if sender, ok := st.latest.config.find(last.from); ok && last.term < st.term {
			asked.Go(func() { s.awaitTermAfter(ctx, sender, last.term) })
		}
	}
	asked.Wait()
	s.stop()
	awaitAnswers(ctx, s.trans)
}

// since returns the last batch of each server that has forwarded commands after the given time.
func (b *receivedBatches) since(t time.Time) (recent []*receivedBatch) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, last := range b.last {
		if last.at.After(t) {
			recent = append(recent, last)
		}
	}
	return recent
}

// awaitTermAfter waits until a server is in a later term than the given one, or can't be asked.
func (s *shared) awaitTermAfter(ctx context.Context, server Server, term uint64) {
	for ctx.Err() == nil {
		resp, err := sendForwardRequest(ctx, s.trans, s.localID, server.ID, server.Address, plainRequest(ForwardIdentity))
		if err != nil || resp.Term > term {
			return
		}
		_ = sleepUnlessClosed(forwardPause, ctx.Done(), nil) // the loop's condition checks ctx
	}
}

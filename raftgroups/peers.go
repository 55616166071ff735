package raftgroups

import (
	"context"
	"sync"

	"github.com/hashicorp/raft"
)

// This file pings the other hosts to find out which of them are reachable. Only leaders send
// heartbeats, so without the pings two hosts that lead no groups would know nothing about each
// other.

// silentAfter is how many consecutive pings a host must miss to count as silent. One missed ping is
// not enough, because a ping may fail on a connection that has just been replaced.
const silentAfter = 2

// rollCall counts the pings that each peer has left unanswered.
type rollCall struct {
	mu     sync.Mutex
	missed map[peerKey]int
}

type peerKey struct {
	id      raft.ServerID
	address raft.ServerAddress
}

// update sets the list of hosts to ping, and returns those among them that have missed at least
// silentAfter pings in a row.
func (r *rollCall) update(peers []Peer) (silent []raft.ServerID) {
	r.mu.Lock()
	defer r.mu.Unlock()
	missed := make(map[peerKey]int, len(peers))
	for _, p := range peers {
		key := peerKey{p.ID, p.Address}
		if missed[key] = r.missed[key]; missed[key] >= silentAfter {
			silent = append(silent, p.ID)
		}
	}
	r.missed = missed
	return silent
}

func (r *rollCall) note(key peerKey, hasAnswered bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if _, isPeer := r.missed[key]; isPeer && hasAnswered {
		r.missed[key] = 0
	} else if isPeer {
		r.missed[key]++
	}
}

// callPeers pings each peer once, and does not wait for the answers.
func (h *Host) callPeers(ctx context.Context) {
	h.roll.mu.Lock()
	defer h.roll.mu.Unlock()
	for key := range h.roll.missed {
		h.goroutines.Go(func() {
			if hasAnswered := h.answers(ctx, key); ctx.Err() == nil {
				h.roll.note(key, hasAnswered)
			}
		})
	}
}

// answers reports whether another host responds. It sends an empty batch of heartbeats, which a
// host of any release answers with its server ID.
func (h *Host) answers(ctx context.Context, peer peerKey) bool {
	ctx, cancel := context.WithTimeout(ctx, h.config.Silence)
	defer cancel()
	header := raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax, ID: []byte(h.config.ID)}
	req, resp := raft.ForwardRequest{RPCHeader: header, Kind: raft.ForwardHeartbeats, Commands: [][]byte{{}}}, raft.ForwardResponse{}
	return h.hosts.Forward(ctx, peer.id, peer.address, &req, &resp) == nil && raft.ServerID(resp.ID) == peer.id
}

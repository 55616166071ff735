package raft

import (
	"slices"
	"sync"
	"time"
)

// Sample records a server's state at one moment, see [Raft.Samples].
type Sample struct {
	At          time.Time
	CommitIndex uint64        // the last committed entry; grows by one per write, plus a few internal entries
	WriteTime   time.Duration // how long writes to this server's disk took
	Leader      LeaderInfo    // the leader known to this server
}

// Samples returns this server's history over the last hour, oldest first, so that an operator can see when a
// slowdown began. There is one sample every ten seconds, or fewer if the metrics sink was blocked.
func (r *Raft) Samples() []Sample {
	if r.shared == nil {
		return nil
	}
	r.samples.mu.Lock()
	defer r.samples.mu.Unlock()
	return slices.Clone(r.samples.all)
}

// maxSamples is how many samples of a server's state are kept: one hour's worth.
const maxSamples = int(time.Hour / gaugeInterval)

// samples holds this server's most recent samples. It is safe for concurrent use.
type samples struct {
	mu  sync.Mutex
	all []Sample
}

func (s *samples) add(st *Status, now time.Time) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.all) == maxSamples {
		s.all = slices.Delete(s.all, 0, 1)
	}
	s.all = append(s.all, Sample{At: now, CommitIndex: st.CommitIndex, WriteTime: st.WriteTime.Duration, Leader: st.Leader})
}

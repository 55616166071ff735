package hashi

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/bench/compare/load"
)

// This file measures the cost of a library's own schedule of snapshots for a large state.

const (
	// The load lasts until each node has had this many whole periods from snapshot to snapshot.
	leastPeriods = 2

	// The nodes are sampled at this interval.
	samplePause = 50 * time.Millisecond

	megabyte = 1e6
)

// sizes runs a cluster with default settings and a state of f.State bytes. It reports the metrics
// of [load.Stream.Metrics], and these:
//
//	written    bytes of snapshots for a byte of commands, on the node with the most
//	persist    seconds that the longest snapshot took
//	transfers  snapshots that the followers got from the leader while they were running
//	absence    snapshots that a follower got after it had missed a tenth of the state's size
//	catchup    seconds from the start of that follower until it had caught up
//	resident   peak resident memory of any node, in MB
//	anonymous  the most resident memory of any node that was not backed by files, in MB
//	disk       the most disk space of any node, in MB
func sizes(lib Library, f load.Flags) (load.Metrics, error) {
	if f.Nodes < 3 || f.Processes != f.Nodes || f.Store == "mem" {
		return nil, fmt.Errorf("sizes with %d nodes in %d processes on store %s: %w", f.Nodes, f.Processes, f.Store, load.ErrUnsupported)
	}
	if f.Snapshots > 0 || f.Entries > 0 {
		return nil, fmt.Errorf("sizes with -snapshots or -entries: %w", load.ErrUnsupported)
	}
	if f.State < 1 || f.Speedup < 1 {
		return nil, fmt.Errorf("-state is %d and -speedup is %d, but both must be positive", f.State, f.Speedup)
	}
	return withCluster(lib, f, func(c *cluster) (load.Metrics, error) {
		if err := c.awaitVoters(); err != nil {
			return nil, err
		}
		stream, err := load.NewStream(c, load.Options{Rate: f.Rate * f.Speedup, Size: f.Size})
		if err != nil {
			return nil, err
		}
		r := sizesRun{cluster: c, flags: f, stream: stream, metrics: load.Metrics{}}
		return r.run()
	})
}

// awaitVoters waits until all nodes are voters, which takes a moment for nodes that join by
// themselves.
func (c *cluster) awaitVoters() error {
	first := c.nodes[0]
	return await("all nodes are voters", func() (bool, error) {
		future := first.raft.GetConfiguration()
		if err := future.Error(); err != nil {
			return false, err
		}
		servers := future.Configuration().Servers
		lacksVote := func(s raft.Server) bool { return s.Suffrage != raft.Voter }
		return len(servers) == len(first.Seed.Servers) && !slices.ContainsFunc(servers, lacksVote), nil
	})
}

// A sizesRun is one run of the workload sizes. One goroutine uses it.
type sizesRun struct {
	*cluster
	flags  load.Flags
	stream *load.Stream

	samples []sample // These are the latest samples of the running nodes, the leader's first.
	peak    needs
	metrics load.Metrics
}

func (r *sizesRun) run() (load.Metrics, error) {
	measured, err := r.measurePeriods()
	if err == nil {
		err = r.measureAbsence()
	}
	if err == nil {
		err = r.stream.Check()
	}
	if err != nil {
		return nil, err
	}
	maps.Copy(r.metrics, r.stream.Metrics(measured))
	r.metrics["resident"] = float64(r.peak.Resident) / megabyte
	r.metrics["anonymous"] = float64(r.peak.Anonymous) / megabyte
	r.metrics["disk"] = float64(r.peak.Disk) / megabyte
	return r.metrics, nil
}

// measurePeriods writes until each node has had leastPeriods. Latencies count once every node has
// its first snapshot, and the result says for how long they did.
func (r *sizesRun) measurePeriods() (time.Duration, error) {
	var isOver atomic.Bool
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		r.stream.Run(func(int) bool { return !isOver.Load() })
	}()
	defer func() {
		isOver.Store(true)
		<-ended
	}()
	if err := r.watchEach("each node has a snapshot", func(s sample) bool { return len(s.Journal.Taken) > 0 }); err != nil {
		return 0, err
	}
	start := time.Now()
	r.stream.SetMeasured(true)
	defer r.stream.SetMeasured(false)
	if err := r.watchEach("each node has enough snapshots", func(s sample) bool { return s.Journal.periods() >= leastPeriods }); err != nil {
		return 0, err
	}
	for _, s := range r.samples {
		r.metrics["written"] = max(r.metrics["written"], s.Journal.bytesPerCommand()/float64(r.flags.Size))
		r.metrics["transfers"] += float64(len(s.Journal.Restored))
		for _, taken := range s.Journal.Taken {
			r.metrics["persist"] = max(r.metrics["persist"], taken.Took.Seconds())
		}
	}
	return time.Since(start), nil
}

// measureAbsence kills a follower that is up to date, lets it miss a tenth of the state's size, and
// starts it again.
func (r *sizesRun) measureAbsence() error {
	if err := r.watchEach("all nodes are up to date", r.isUpToDate); err != nil {
		return err
	}
	last := len(r.remotes) - 1
	absent, had := r.remotes[last], r.samples[0].Applied
	r.remotes = r.remotes[:last]
	if err := absent.child.Kill(); err != nil {
		return fmt.Errorf("killing a follower: %w", err)
	}
	if err := r.watchTask("the leader has compacted its log", r.writeAndCompact); err != nil {
		return err
	}
	start := time.Now()
	if err := absent.resume(); err != nil {
		return fmt.Errorf("starting the follower again: %w", err)
	}
	r.remotes = append(r.remotes, absent)
	if err := r.watchEach("the follower has caught up", r.isUpToDate); err != nil {
		return err
	}
	r.metrics["catchup"] = time.Since(start).Seconds()
	// No snapshot on the follower's own disk covers more commands than the follower had.
	r.metrics["absence"] = float64(r.samples[len(r.samples)-1].Journal.restoredBeyond(had))
	return nil
}

// writeAndCompact writes a tenth of the state's size, and then makes the leader take a snapshot. No
// moment is worse for an absent follower, because the snapshot covers all entries that it lacks.
// The library alone decides how many of them to keep.
func (r *sizesRun) writeAndCompact() error {
	r.stream.Run(func(begun int) bool { return begun*r.flags.Size < r.flags.State/10 })
	if err := r.nodes[0].raft.Snapshot().Error(); !errors.Is(err, raft.ErrNothingNewToSnapshot) {
		return err
	}
	return nil // A scheduled snapshot has just covered the whole log.
}

func (r *sizesRun) isUpToDate(s sample) bool { return s.Applied == r.samples[0].Applied }

// watchTask samples the nodes while task runs, and returns the task's error.
func (r *sizesRun) watchTask(what string, task func() error) error {
	done := make(chan error, 1)
	go func() { done <- task() }()
	if err := r.watchEach(what, func(sample) bool { return len(done) > 0 }); err != nil {
		return err
	}
	return <-done
}

// watchEach samples the running nodes until the condition holds for each of them.
func (r *sizesRun) watchEach(what string, condition func(sample) bool) error {
	// A period may last for some checks, and for as long as the load needs to write the whole state.
	rewrite := time.Duration(r.flags.State/(r.flags.Size*r.flags.Rate*r.flags.Speedup)) * time.Second
	timeout := patience + leastPeriods*(4*r.nodes[0].Checks+rewrite)
	return poll(what, samplePause, timeout, func() (bool, error) {
		err := r.sampleAll()
		return err == nil && !slices.ContainsFunc(r.samples, func(s sample) bool { return !condition(s) }), err
	})
}

// sampleAll takes a sample of each running node. If the first node has lost its leadership,
// sampleAll gets it back, because all writes go to that node.
func (r *sizesRun) sampleAll() error {
	if err := r.lead(); err != nil {
		return err
	}
	first, err := r.nodes[0].sample()
	r.samples = []sample{first}
	for _, remote := range r.remotes {
		s, failed := remote.sample()
		r.samples, err = append(r.samples, s), errors.Join(err, failed)
	}
	for _, s := range r.samples {
		r.peak = r.peak.max(s.Needs)
	}
	r.stream.SetSnapshotting(slices.ContainsFunc(r.samples, func(s sample) bool { return s.Journal.IsWriting }))
	return err
}

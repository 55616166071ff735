package compat

import (
	"testing"
	"time"

	"github.com/armon/go-metrics"
	"github.com/hashicorp/raft"
)

// captureArmon makes an in-memory sink the global one, and returns a function
// that names the counters and samples that have arrived there.
func captureArmon(t *testing.T) func() []string {
	sink := metrics.NewInmemSink(time.Hour, time.Hour)
	conf := metrics.DefaultConfig("")
	conf.EnableHostname = false
	conf.EnableRuntimeMetrics = false
	if _, err := metrics.NewGlobal(conf, sink); err != nil {
		t.Fatal(err)
	}
	// Later tests run in virtual time, and must not use this sink.
	t.Cleanup(func() { _, _ = metrics.NewGlobal(conf, new(metrics.BlackholeSink)) })
	return func() []string {
		var names []string
		for _, interval := range sink.Data() {
			for name := range interval.Counters {
				names = append(names, name)
			}
			for name := range interval.Samples {
				names = append(names, name)
			}
		}
		return names
	}
}

// blockingSink is a metrics sink whose counters block until the channel release is closed.
type blockingSink struct {
	*metrics.InmemSink
	release chan struct{}
}

func (s blockingSink) IncrCounterWithLabels(name []string, n float32, labels []metrics.Label) {
	<-s.release
	s.InmemSink.IncrCounterWithLabels(name, n, labels)
}

// A sink that blocks on counters holds up no caller. Each call is counted once the sink resumes.
func TestMetricsSinkBlocksNoCaller(t *testing.T) {
	svc := newService(t, 1, stores["raft-boltdb"])
	svc.start(t)
	svc.write(t, "x")
	r, sink := svc.nodes[0].raft, blockingSink{metrics.NewInmemSink(time.Hour, time.Hour), make(chan struct{})}
	conf := &metrics.Config{FilterDefault: true}
	if _, err := metrics.NewGlobal(conf, sink); err != nil {
		t.Fatal(err)
	}
	defer metrics.NewGlobal(conf, new(metrics.BlackholeSink))
	futures := []raft.Future{r.Apply([]byte("y"), 0), r.Barrier(0), r.VerifyLeader()}
	if _, _, err := r.Propose(t.Context(), []byte("z")); err != nil {
		t.Error(err)
	}
	close(sink.release)
	for _, f := range futures {
		if err := f.Error(); err != nil {
			t.Error(err)
		}
	}
	svc.stop(t)
	for name, want := range map[string]int{"raft.apply": 2, "raft.barrier": 1, "raft.verify_leader": 1} {
		got := 0
		for _, interval := range sink.Data() {
			if counter, ok := interval.Counters[name]; ok {
				got += counter.Count
			}
		}
		if got != want {
			t.Errorf("%s has %d increments, want %d", name, got, want)
		}
	}
}

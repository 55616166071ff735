package metrics

import (
	"slices"
	"testing"
	"time"

	armon "github.com/armon/go-metrics"
	hashicorp "github.com/hashicorp/go-metrics"
)

// captureArmon installs an in-memory sink in armon/go-metrics, and returns a function that lists
// the metrics received. captureHashicorp does the same for hashicorp/go-metrics.
func captureArmon(t *testing.T) func() []string {
	sink := armon.NewInmemSink(time.Hour, time.Hour)
	conf := armon.DefaultConfig("")
	conf.EnableHostname, conf.EnableRuntimeMetrics = false, false
	if _, err := armon.NewGlobal(conf, sink); err != nil {
		t.Fatal(err)
	}
	return func() (names []string) {
		for _, interval := range sink.Data() {
			names = append(append(namesOf(names, "counter ", interval.Counters), namesOf(nil, "gauge ", interval.Gauges)...), namesOf(nil, "sample ", interval.Samples)...)
		}
		return names
	}
}

func captureHashicorp(t *testing.T) func() []string {
	sink := hashicorp.NewInmemSink(time.Hour, time.Hour)
	conf := hashicorp.DefaultConfig("")
	conf.EnableHostname, conf.EnableRuntimeMetrics = false, false
	if _, err := hashicorp.NewGlobal(conf, sink); err != nil {
		t.Fatal(err)
	}
	return func() (names []string) {
		for _, interval := range sink.Data() {
			names = append(append(namesOf(names, "counter ", interval.Counters), namesOf(nil, "gauge ", interval.Gauges)...), namesOf(nil, "sample ", interval.Samples)...)
		}
		return names
	}
}

func namesOf[V any](names []string, kind string, values map[string]V) []string {
	for name := range values {
		names = append(names, kind+name)
	}
	return names
}

// A global sink can't be removed, so a repeated test would find that of its first run.
var wasInstalledAtStart = Installed()

// A service may install a global sink in armon/go-metrics, in hashicorp/go-metrics, or in both.
// Every metric reaches each installed sink.
func TestEmitsIntoGlobalSinks(t *testing.T) {
	if wasInstalledAtStart || first.unset == nil || second.unset == nil {
		t.Error("a library's default instance, which discards all metrics, is mistaken for an installed sink")
	}
	newer := captureHashicorp(t)
	checkEmits(t, "newer", newer)
	checkEmits(t, "older, beside the newer", captureArmon(t))
	IncrCounter([]string{"raft", "both"}, 1)
	if !slices.Contains(newer(), "counter raft.both") {
		t.Error("hashicorp/go-metrics stops getting metrics once armon/go-metrics has a sink")
	}
}

func checkEmits(t *testing.T, library string, emitted func() []string) {
	labels := []Label{{Name: "peer_id", Value: "n2"}}
	for _, tt := range []struct {
		want string
		emit func()
	}{
		{"counter raft.apply", func() { IncrCounter([]string{"raft", "apply"}, 1) }},
		{"counter raft.logs;peer_id=n2", func() { IncrCounterWithLabels([]string{"raft", "logs"}, 1, labels) }},
		{"gauge raft.peers", func() { SetGauge([]string{"raft", "peers"}, 3) }},
		{"gauge raft.behind;peer_id=n2", func() { SetGaugeWithLabels([]string{"raft", "behind"}, 3, labels) }},
		{"sample raft.lastContact", func() { AddSample([]string{"raft", "lastContact"}, 1) }},
		{"sample raft.commitTime", func() { MeasureSince([]string{"raft", "commitTime"}, time.Now()) }},
		{"sample raft.heartbeat;peer_id=n2", func() {
			MeasureSinceWithLabels([]string{"raft", "heartbeat"}, time.Now(), labels)
		}},
	} {
		if slices.Contains(emitted(), tt.want) {
			t.Errorf("%s library: %q is there before it was emitted", library, tt.want)
		}
		tt.emit()
		if got := emitted(); !slices.Contains(got, tt.want) {
			t.Errorf("%s library: want %q in the global sink, which has %q", library, tt.want, got)
		}
	}
}

// editingSink changes and extends each name in place, as the sinks for DogStatsD and statsd do.
type editingSink struct{ armon.BlackholeSink }

func edit(name []string) { _ = append(name[:copy(name, name[1:])], "a", "b") }

func (*editingSink) IncrCounterWithLabels(name []string, _ float32, _ []armon.Label) { edit(name) }
func (*editingSink) SetGaugeWithLabels(name []string, _ float32, _ []armon.Label)    { edit(name) }
func (*editingSink) AddSampleWithLabels(name []string, _ float32, _ []armon.Label)   { edit(name) }

// emitAll passes a name to each method of a library.
func emitAll(l *library[armon.Label, *armon.Metrics], name []string) {
	l.incrCounter(name, 1, nil)
	l.setGauge(name, 1, nil)
	l.addSample(name, 1)
	l.measureSince(name, time.Time{}, nil)
}

func TestSinkMayEditAName(t *testing.T) {
	m, err := armon.New(&armon.Config{FilterDefault: true, TimerGranularity: time.Millisecond}, new(editingSink))
	if err != nil {
		t.Fatal(err)
	}
	name := []string{"raft", "apply", "spare"}
	emitAll(&library[armon.Label, *armon.Metrics]{global: func() *armon.Metrics { return m }}, name[:2])
	if want := []string{"raft", "apply", "spare"}; !slices.Equal(name, want) {
		t.Errorf("the sink has changed the caller's array to %q", name)
	}
}

func TestNoAllocationWithoutASink(t *testing.T) {
	unset := new(armon.Metrics)
	l := &library[armon.Label, *armon.Metrics]{global: func() *armon.Metrics { return unset }, unset: unset}
	if n := testing.AllocsPerRun(100, func() { emitAll(l, []string{"raft", "apply"}) }); n > 0 {
		t.Errorf("four metrics cost %v allocations", n)
	}
}

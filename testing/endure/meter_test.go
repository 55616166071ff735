package endure_test

import (
	"fmt"
	"maps"
	"runtime"
	"slices"
	"time"
)

// This file measures what a run uses, and holds that against the bounds.

// window is the time between two measurements.
const window = time.Minute

// meter has the state of a run's measurements.
type meter struct {
	heap       int64 // of the process, before the run
	goroutines int
	measuredAt time.Time
	peaks      map[string]peak // by kind
}

// peak is the measurement that came closest to its bound, or exceeded it the most.
type peak struct {
	value, bound int64
	where        string
}

func (m *meter) begin() {
	*m = meter{heap: liveHeap(), goroutines: runtime.NumGoroutine(), measuredAt: time.Now(), peaks: map[string]peak{}}
}

func liveHeap() int64 {
	var stats runtime.MemStats
	runtime.GC()
	runtime.ReadMemStats(&stats)
	return int64(stats.HeapAlloc)
}

func (m *meter) note(kind, where string, value, bound int64) {
	if p, ok := m.peaks[kind]; !ok || value*p.bound > p.value*bound {
		m.peaks[kind] = peak{value, bound, where + " at " + time.Now().UTC().Format(time.TimeOnly)}
	}
}

func (r *run) measureIfDue() {
	if time.Since(r.meter.measuredAt) >= window {
		r.measure()
	}
}

// measure leaves out the memory of the disks and the network, and the goroutines of the clients.
func (r *run) measure() {
	m := &r.meter
	m.measuredAt = time.Now()
	heap := liveHeap() - m.heap - r.network.Unread()
	for _, s := range r.servers {
		heap -= s.files.Resident()
		// The victim gets time to work off its log; see awaitRecovery.
		if s.Raft != nil && (s != r.faulty || r.fault.isOn.Load()) {
			m.note("KiB of log", s.ID, s.logSize()>>10, r.maxLog(s)>>10)
		}
		m.note("snapshots", s.ID, int64(len(s.snapshots())), maxSnapshots)
		m.note("connections", s.ID, int64(r.network.Conns(s.ID)), r.maxConnections())
		for to, count := range s.dials.take() {
			m.note("dials a minute", s.ID+" to "+to, int64(count), maxDials)
		}
		for message, count := range s.lines.take() {
			m.note("lines a minute", fmt.Sprintf("%s, %q,", s.ID, message), int64(count), maxLines)
		}
	}
	m.note("KiB of heap", "all", heap>>10, r.maxHeap()>>10)
	m.note("goroutines", "all", int64(runtime.NumGoroutine()-m.goroutines-r.clients.progress().waiting), r.maxGoroutines())
}

// reportPeaks fails the run if it has exceeded a bound.
func (r *run) reportPeaks() {
	for _, kind := range slices.Sorted(maps.Keys(r.meter.peaks)) {
		report, p := r.Logf, r.meter.peaks[kind]
		if p.value > p.bound {
			report = r.Errorf
		}
		report("%s: %d, with a bound of %d (%s)", kind, p.value, p.bound, p.where)
	}
}

package metrics

import (
	"reflect"
	"slices"
	"time"

	armon "github.com/armon/go-metrics"
	hashicorp "github.com/hashicorp/go-metrics"
)

// Label is a name and a value that qualify a metric.
type Label struct {
	Name  string
	Value string
}

// sink is the set of methods that this package uses from either metrics library. L is that
// library's Label type.
type sink[L ~struct {
	Name  string
	Value string
}] interface {
	comparable
	IncrCounterWithLabels(name []string, n float32, labels []L)
	SetGaugeWithLabels(name []string, value float32, labels []L)
	AddSampleWithLabels(name []string, value float32, labels []L)
	MeasureSinceWithLabels(name []string, start time.Time, labels []L)
}

// library adapts one of the two metrics libraries. A service installs its sink in the library's
// global instance. The sink gets its own copy of each name, because some edit or extend it in place.
type library[L ~struct {
	Name  string
	Value string
}, S sink[L]] struct {
	global func() S

	// unset is the library's default global instance, which discards all metrics. It is nil if the
	// service installed its own before this package was initialized.
	unset S
}

var (
	first  = newLibrary(armon.Default, func(m *armon.Metrics) any { return m.Config }, armon.Config{})
	second = newLibrary(hashicorp.Default, func(m *hashicorp.Metrics) any { return m.Config }, hashicorp.Config{})
)

func newLibrary[L ~struct {
	Name  string
	Value string
}, S sink[L]](global func() S, config func(S) any, empty any) *library[L, S] {
	l := &library[L, S]{global: global}
	if m := global(); reflect.DeepEqual(config(m), empty) {
		l.unset = m
	}
	return l
}

// installed returns the global metrics instance if the service has configured one, and nil
// otherwise. It never returns the default instance, which takes a global lock even to discard a
// metric. That would be costly for the metrics that are emitted per entry.
func (l *library[L, S]) installed() (none S) {
	if m := l.global(); m != l.unset {
		return m
	}
	return none
}

func (l *library[L, S]) incrCounter(name []string, n float32, labels []Label) {
	var none S
	if m := l.installed(); m != none {
		m.IncrCounterWithLabels(slices.Clone(name), n, convert[L](labels))
	}
}

func (l *library[L, S]) setGauge(name []string, value float32, labels []Label) {
	var none S
	if m := l.installed(); m != none {
		m.SetGaugeWithLabels(slices.Clone(name), value, convert[L](labels))
	}
}

func (l *library[L, S]) addSample(name []string, value float32) {
	var none S
	if m := l.installed(); m != none {
		m.AddSampleWithLabels(slices.Clone(name), value, nil)
	}
}

func (l *library[L, S]) measureSince(name []string, start time.Time, labels []Label) {
	var none S
	if m := l.installed(); m != none {
		m.MeasureSinceWithLabels(slices.Clone(name), start, convert[L](labels))
	}
}

func convert[L ~struct {
	Name  string
	Value string
}](labels []Label) (converted []L) {
	for _, l := range labels {
		converted = append(converted, L(l))
	}
	return converted
}

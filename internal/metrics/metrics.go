// Package metrics emits metrics to github.com/armon/go-metrics and to its successor,
// github.com/hashicorp/go-metrics. A service installs a sink in the global instance of either
// metrics library. Every metric goes to each of the two that has a sink. The other packages of this
// module emit metrics only through this package.
package metrics

import "time"

// Installed reports whether the service has installed a metrics sink in either library.
func Installed() bool { return first.installed() != nil || second.installed() != nil }

// IncrCounter adds n to a counter.
func IncrCounter(name []string, n float32) { IncrCounterWithLabels(name, n, nil) }

// IncrCounterWithLabels adds n to the counter metric with the given name and labels.
func IncrCounterWithLabels(name []string, n float32, labels []Label) {
	first.incrCounter(name, n, labels)
	second.incrCounter(name, n, labels)
}

// SetGauge sets a gauge.
func SetGauge(name []string, value float32) { SetGaugeWithLabels(name, value, nil) }

// SetGaugeWithLabels sets the gauge metric with the given name and labels.
func SetGaugeWithLabels(name []string, value float32, labels []Label) {
	first.setGauge(name, value, labels)
	second.setGauge(name, value, labels)
}

// AddSample adds a value to a distribution.
func AddSample(name []string, value float32) {
	first.addSample(name, value)
	second.addSample(name, value)
}

// MeasureSince emits the time since start as a timing metric, in the unit that the service has
// configured.
func MeasureSince(name []string, start time.Time) { MeasureSinceWithLabels(name, start, nil) }

// MeasureSinceWithLabels emits the time since start as a timing metric with labels, in the unit
// that the service has configured.
func MeasureSinceWithLabels(name []string, start time.Time, labels []Label) {
	first.measureSince(name, start, labels)
	second.measureSince(name, start, labels)
}

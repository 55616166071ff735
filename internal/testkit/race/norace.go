//go:build !race

// Package race adapts tests to the race detector: slow ones do less, and bubbles avoid a crash of the runtime.
package race

const Enabled = false

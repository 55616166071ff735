//go:build !race

// Package race adapts tests to the race detector: slow tests can do less work, and synctest bubbles avoid a crash of the
// runtime.
package race

// Enabled reports whether the program was built with the race detector.
const Enabled = false

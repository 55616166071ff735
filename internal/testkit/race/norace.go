//go:build !race

// Package race adapts tests to the race detector. [Enabled] lets slow tests do less work under the
// detector, and [Skip] leaves a test out.
package race

// Enabled reports whether the program was built with the race detector.
const Enabled = false

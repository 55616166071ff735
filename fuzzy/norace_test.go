//go:build !race

package fuzzy

// shortRun is how many virtual hours TestFuzz runs without -hours. That takes about a
// quarter of a minute on two processors.
const shortRun = 1.0

const raceEnabled = false

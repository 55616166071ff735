//go:build !race

package fuzzy

// shortRun is how many virtual hours TestFuzz runs without -hours. That takes about half a
// minute on two processors.
const shortRun = 2.0

const raceEnabled = false

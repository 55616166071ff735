//go:build !race

package fuzzy

// shortRun is how many virtual hours TestFuzz plays without -hours: half a minute's worth on
// two processors.
const shortRun = 2.0

const raceEnabled = false

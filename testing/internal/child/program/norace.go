//go:build !race

package program

// Race reports whether the calling program has the race detector. Tests pass it on to the programs that they build.
const Race = false

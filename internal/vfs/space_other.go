//go:build !(linux || darwin || dragonfly || freebsd || windows)

package vfs

// SpaceOf returns zero for the total and the free disk space, which means unknown: this operating
// system is not queried.
func SpaceOf(string) Space { return Space{} }

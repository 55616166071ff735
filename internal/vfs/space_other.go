//go:build !(linux || darwin || dragonfly || freebsd || windows)

package vfs

// SpaceOf reports the space as unknown on this operating system.
func SpaceOf(string) Space { return Space{} }

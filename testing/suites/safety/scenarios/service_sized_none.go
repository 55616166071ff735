//go:build !checkout

package main

// snapshotBySize does nothing for other libraries, whose counts of entries decide.
func (s *service) snapshotBySize() {}

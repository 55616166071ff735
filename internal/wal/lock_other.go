//go:build !(darwin || dragonfly || freebsd || linux || netbsd || openbsd || windows)

package wal

import "os"

// lock only creates the lock file: this system has no lock that would keep other processes out.
func lock(name string, _ error) (unlock func() error, err error) {
	f, err := os.OpenFile(name, os.O_RDWR|os.O_CREATE, 0o600)
	if err != nil {
		return nil, err
	}
	return f.Close, nil
}

// lockShared does nothing, for the same reason.
func lockShared(string, error) (unlock func() error, err error) {
	return func() error { return nil }, nil
}

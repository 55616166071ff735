//go:build !linux

package vfs

import "os"

// unlinkAlone does nothing here, because only Linux tells whether a file is open elsewhere.
func unlinkAlone(string) (*os.File, int64) { return nil, 0 }

func freeBeside(*os.File) int64 { return 0 }

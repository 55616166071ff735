package vfs

import (
	"math"
	"os"
	"path/filepath"
	"testing"
)

func TestSpaceOfAnySize(t *testing.T) {
	const minusOne = math.MaxUint64
	for name, tt := range map[string]struct {
		total, free, blockSize uint64
		want                   Space
	}{
		"ordinary":           {100, 10, 4096, Space{Total: 409600, Free: 40960}},
		"8 EiB":              {1 << 51, 1 << 51, 4096, Space{Total: maxSpace, Free: maxSpace}},
		"8 EiB, nearly full": {1 << 51, 1, 4096, Space{Total: maxSpace, Free: 4096}},
		"unlimited":          {minusOne, minusOne, 1 << 20, Space{Total: maxSpace, Free: maxSpace}},
		"into the reserve":   {100, minusOne, 4096, Space{Total: 409600}},
		"no numbers":         {},
	} {
		if got := spaceIn(tt.total, tt.free, tt.blockSize); got != tt.want {
			t.Errorf("%s: %+v, want %+v", name, got, tt.want)
		}
	}
}

func TestInodesMadeOnDemandAreNoShortage(t *testing.T) {
	takesFiles := t.TempDir()
	takesNone := filepath.Join(takesFiles, "missing")
	for _, tt := range []struct {
		dir         string
		total, free uint64
		want        bool
	}{
		{takesFiles, 100, neededInodes, false},
		{takesFiles, 100, neededInodes - 1, true},
		{takesFiles, 100, 0, false},
		{takesNone, 100, 0, true},
		{takesNone, 0, 0, false},
	} {
		if got := lacksInodes(tt.dir, tt.total, tt.free); got != tt.want {
			t.Errorf("%+v: got %v", tt, got)
		}
	}
	if left, _ := os.ReadDir(takesFiles); len(left) > 0 {
		t.Errorf("the probe has left %v", left)
	}
}

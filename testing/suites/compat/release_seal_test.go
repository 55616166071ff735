package compat

import (
	"bytes"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// The seal that an earlier release has written still protects its vote. [TestReleasedData] opens
// the same files without damage.
func TestReleasedSeals(t *testing.T) {
	for layout, file := range map[string]string{"bolt": "raft.db", "lmdb": "mdb/data.mdb"} {
		for _, release := range releases[1:] { // release 1 has no seals
			t.Run(release+"-"+layout, func(t *testing.T) {
				if layouts[layout] == nil {
					t.Skip("built without", layout)
				}
				dir := unpack(t, "testdata/releases/"+release+"-"+layout+".zip")
				path := filepath.Join(dir, file)
				b, err := os.ReadFile(path)
				must(t, err)
				must(t, os.WriteFile(path, bytes.ReplaceAll(b, []byte("LastVoteCandn1"), []byte("LastVoteCandn2")), 0o600))
				s, err := layouts[layout](dir)
				if err == nil {
					must(t, s.Close())
				}
				if err == nil || !strings.Contains(err.Error(), "has changed since the file was closed") {
					t.Errorf("opening a file with a changed vote returned %v", err)
				}
			})
		}
	}
}

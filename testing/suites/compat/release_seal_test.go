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
		for _, release := range []string{"55ead08", "bfce0d3", "e9e39b8c", "2b868692", "fa1ddede", "6bccaf3d", "1cc4b48c", "0ae48794", "548126e8", "a27fec1b", "acf286bb", "7bf4bc29", "660324ff", "5f4a98c2", "77a3eb7d", "9a1a688e", "eac8e375", "23635869", "b0dcfe0c"} {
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

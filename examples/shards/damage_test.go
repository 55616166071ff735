package main

import (
	"log/slog"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"testing"

	"github.com/hashicorp/raft/raftgroups"
	"github.com/hashicorp/raft/testing/rafttest"
)

// A host starts although a shard is damaged, and lets the operator delete that shard only.
func TestDamagedShard(t *testing.T) {
	rafttest.Synctest(t, func(t *testing.T) {
		check := func(err error) {
			if t.Helper(); err != nil {
				t.Fatal(err)
			}
		}
		dir := t.TempDir()
		host, err := raftgroups.Open(raftgroups.Config{ID: "a", Dir: dir, Stream: new(rafttest.StreamNetwork).Listen("a"), Logger: slog.New(slog.DiscardHandler)})
		check(err)
		defer host.Close(t.Context())
		s := &service{host: host, hosts: []string{"a"}}
		for _, shard := range []string{"1", "2"} {
			check(s.open(host.Open, shard, s.hosts))
			node := host.Node(shard)
			_, _, err := node.Propose(t.Context(), setCommand("key", nil))
			check(err)
			check(node.Snapshot().Error())
			check(node.Shutdown(t.Context()))
		}
		files, err := filepath.Glob(filepath.Join(dir, "groups", "1", "snapshots", "*", "state.bin"))
		check(err)
		check(os.WriteFile(files[0], []byte("damaged"), 0o600))
		routes, err := s.start()
		check(err)
		for shard, isDamaged := range map[string]bool{"1": true, "2": false} {
			w := httptest.NewRecorder()
			routes.ServeHTTP(w, httptest.NewRequest("DELETE", "/damaged/"+shard, nil))
			if (w.Code == http.StatusOK) != isDamaged || (host.Node(shard) == nil) != isDamaged {
				t.Errorf("shard %s: %d %s", shard, w.Code, w.Body)
			}
		}
	})
}

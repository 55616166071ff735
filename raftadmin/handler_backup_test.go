package raftadmin

import (
	"context"
	"crypto/rand"
	"io"
	"net/http"
	"net/http/httptest"
	"testing"
	"time"

	"github.com/hashicorp/raft/raftnode"
)

// cancelingWriter cancels the request as soon as the response has begun.
type cancelingWriter struct {
	http.ResponseWriter
	cancel func()
}

func (w cancelingWriter) Write(p []byte) (int, error) {
	w.cancel()
	return w.ResponseWriter.Write(p)
}

// A download succeeds exactly if the backup is complete.
func TestBackupDownload(t *testing.T) {
	node := openNode(t, raftnode.Config{ID: "n1"})
	state := make([]byte, 100<<10)
	rand.Read(state)
	_, _, err := node.Propose(t.Context(), state)
	must(t, err)
	h := &Handler{Raft: node.Raft, Authorize: func(*http.Request) error { return nil }}
	download := func(serve http.HandlerFunc) error {
		server := httptest.NewServer(serve)
		defer server.Close()
		resp, err := server.Client().Get(server.URL + "/backup")
		if err != nil {
			return err
		}
		defer resp.Body.Close()
		_, err = io.Copy(io.Discard, resp.Body)
		return err
	}
	if err := download(func(w http.ResponseWriter, r *http.Request) {
		_ = http.NewResponseController(w).SetWriteDeadline(time.Now())
		h.ServeHTTP(w, r)
	}); err != nil {
		t.Errorf("the service's write timeout ends a backup: %v", err)
	}
	if download(func(w http.ResponseWriter, r *http.Request) {
		ctx, cancel := context.WithCancel(r.Context())
		defer cancel()
		h.ServeHTTP(cancelingWriter{w, cancel}, r.WithContext(ctx))
	}) == nil {
		t.Error("a backup that failed halfway was downloaded without an error")
	}
}

package raftadmin

import (
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/hashicorp/raft"
)

// The status page escapes HTML in IDs and errors, because these texts come from other servers.
func TestPageEscapes(t *testing.T) {
	c := healthy(3)
	const evil = `<script>alert("1")</script>`
	for i := range c {
		c.change(i+1, func(s *raft.Status) {
			s.Members[0].ID, s.Leader.Reason = evil, evil
		})
	}
	c.change(1, func(s *raft.Status) { s.ID, s.StoreError, s.Role = evil, evil, evil })
	w := httptest.NewRecorder()
	servePage(w, clusterTemplate, newPage(judge(c, now)))
	b := w.Body
	if strings.Contains(b.String(), "<script>") || !strings.Contains(b.String(), "&lt;script&gt;") {
		t.Errorf("the page does not escape a script in a server's status:\n%s", b)
	}
}

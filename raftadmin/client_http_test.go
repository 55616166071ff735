package raftadmin

import (
	"bytes"
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"net/url"
	"os"
	"strings"
	"testing"

	"github.com/hashicorp/raft/internal/testkit/need"
)

// When raftctl is given a URL, it sends membership changes and transfers as HTTP forms that the
// handler can parse. raftctl reports every refusal to the operator.
func TestChangeByURL(t *testing.T) {
	need.Slow(t)
	t.Chdir(t.TempDir())
	must(t, os.WriteFile("token", []byte("me\r\n"), 0o600))
	must(t, os.WriteFile("empty", nil, 0o600))
	received := make(chan operation, 1)
	mux := http.NewServeMux()
	mux.HandleFunc("/hung/status", func(_ http.ResponseWriter, r *http.Request) { <-r.Context().Done() })
	mux.HandleFunc("/{any}/status", func(w http.ResponseWriter, _ *http.Request) { json.NewEncoder(w).Encode(judge(healthy(3), now)) })
	mux.Handle("/login/members", http.RedirectHandler("/login/status", http.StatusFound))
	for path, parse := range map[string]func(url.Values) (operation, error){"members": parseMembersForm, "transfer": parseTransferForm} {
		mux.HandleFunc("POST /raft/"+path, func(w http.ResponseWriter, r *http.Request) {
			if err := requireToken(r); err != nil {
				http.Error(w, err.Error(), http.StatusForbidden)
				return
			}
			form, _ := readForm(w, r)
			op, err := parse(form)
			received <- op
			respond(w, op.success(), err)
		})
	}
	server := httptest.NewServer(mux)
	defer server.Close()
	for _, tt := range []struct {
		args string
		exit int
		text string
		sent operation
	}{
		{"add -token-file token n4 a:1 URL/raft", 0, "n4 is a voter", operation{opAdd, "n4", "a:1"}},
		{"remove -token-file token n1 URL/hung URL/raft/", 0, "No member has the ID n1", operation{opRemove, "n1", ""}},
		{"transfer -token-file token n3 URL/raft", 0, "n3 is the leader", operation{opTransfer, "n3", ""}},
		{"transfer -token-file token URL/raft", 0, "Another server is now the leader", operation{opTransfer, "", ""}},
		{"transfer -token-file token n2 URL/raft", 0, "n2 is the leader", operation{}},
		{"remove -token-file token n9 URL/raft", 2, "the members are n1, n2 and n3", operation{}},
		{"remove n1 URL/raft", 2, "the token is wrong (pass credentials with -token-file", operation{}},
		{"remove -token-file empty n1 URL/raft", 2, "must contain one line", operation{}},
		{"remove n1 URL/login", 2, "302 Found", operation{}},
	} {
		var out bytes.Buffer
		exit := (&command{&out, &out}).run(strings.Fields(strings.ReplaceAll(tt.args, "URL", server.URL)))
		var sent operation
		if len(received) > 0 {
			sent = <-received
		}
		if exit != tt.exit || sent != tt.sent || !strings.Contains(out.String(), tt.text) {
			t.Errorf("raftctl %s: exit status %d, sent %v: %s\nwant %d, %v: %s", tt.args, exit, sent, &out, tt.exit, tt.sent, tt.text)
		}
	}
}

package raftadmin

import (
	"errors"
	"net/http"
	"net/http/httptest"
	"net/url"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/testkit/child"
	"github.com/hashicorp/raft/internal/testkit/need"
	"github.com/hashicorp/raft/raftnode"
)

// request sends a request to a handler, as curl would.
func request(h http.Handler, method, path string, form url.Values, header ...string) *httptest.ResponseRecorder {
	r := httptest.NewRequest(method, path, strings.NewReader(form.Encode()))
	r.Header.Set("Content-Type", "application/x-www-form-urlencoded")
	for i := 0; i < len(header); i += 2 {
		r.Header.Set(header[i], header[i+1])
	}
	w := httptest.NewRecorder()
	h.ServeHTTP(w, r)
	return w
}

func requireToken(r *http.Request) error {
	if r.Header.Get("Authorization") != "Bearer me" {
		return errors.New("the token is wrong")
	}
	return nil
}

// Each route of Handler answers as documented, wherever the handler is mounted.
func TestHandler(t *testing.T) {
	t.Parallel()
	node := openNode(t, raftnode.Config{ID: "n1", Advertise: child.FreeAddrs(t, 1)[0]})
	leaderOf(t, map[string]*raftnode.Node{"n1": node})
	open := &Handler{Raft: node.Raft, Authorize: requireToken}
	me := []string{"Authorization", "Bearer me"}
	for _, tt := range []struct {
		handler http.Handler
		request string
		form    url.Values
		header  []string
		code    int
		want    string
	}{
		{open, "GET /raft/", nil, nil, 200, "<title>All is well.</title>"},
		{open, "GET /", nil, nil, 200, "<title>All is well.</title>"},
		{open, "HEAD /raft/", nil, nil, 200, ""},
		{open, "GET /raft/status", nil, nil, 200, `"summary": "All is well."`},
		{open, "GET /a/b/status", nil, nil, 200, `"summary": "All is well."`},
		{http.StripPrefix("/raft/", open), "GET /raft/status", nil, nil, 200, `"summary": "All is well."`},
		{open, "GET /raft/ready", nil, nil, 200, "ready"},
		{open, "GET /raft/metrics", nil, nil, 200, "\nraft_is_leader 1\n"},
		{open, "GET /raft/nothing", nil, nil, 404, ""},
		{open, "POST /raft/status", nil, nil, 405, "GET"},
		{open, "GET /raft/members", nil, me, 405, "POST"},

		{&Handler{Raft: node.Raft}, "POST /raft/members", url.Values{"remove": {"n2"}}, me, 403, "no Authorize"},
		{open, "POST /raft/members", url.Values{"remove": {"n2"}}, nil, 403, "the token is wrong"},
		{open, "POST /raft/transfer", nil, nil, 403, "the token is wrong"},
		{open, "POST /raft/members", url.Values{"remove": {"n2"}}, append(me, "Sec-Fetch-Site", "cross-site"), 403, "cross-origin"},
		{open, "POST /raft/members", url.Values{"remove": {"n2"}}, append(me, "Origin", "https://elsewhere.example"), 403, "cross-origin"},
		{open, "POST /raft/members", nil, me, 400, "add=ID&address=ADDRESS"},
		{open, "POST /raft/members?remove=n1", nil, me, 400, "add=ID&address=ADDRESS"},
		{open, "POST /raft/members", url.Values{"add": {"n2"}}, me, 400, "add=ID&address=ADDRESS"},
		{open, "POST /raft/members", url.Values{"add": {"n2"}, "address": {"x"}, "remove": {"n3"}}, me, 400, "add=ID&address=ADDRESS"},
		{open, "POST /raft/members", url.Values{"demote": {"n2"}}, nil, 403, "the token is wrong"},
		{open, "POST /raft/members", url.Values{"demote": {"n2"}, "remove": {"n3"}}, me, 400, "demote=ID"},
		{open, "POST /raft/members", url.Values{"remove": {strings.Repeat("n", maxForm)}}, me, 400, "too large"},
		{open, "POST /raft/transfer", url.Values{"id": {"n2"}}, me, 409, ""},
		{open, "POST /raft/transfer", url.Values{"to": {"n2"}}, me, 400, "id=ID"},
		{open, "POST /raft/transfer?id=n2", nil, me, 400, "id=ID"},

		{&Handler{Raft: node.Raft}, "GET /raft/backup", nil, me, 403, "no Authorize"},
		{open, "GET /raft/backup", nil, nil, 403, "the token is wrong"},
		{open, "GET /raft/backup", nil, append(me, "Sec-Fetch-Site", "cross-site"), 403, "cross-origin"},
		{open, "HEAD /raft/backup", nil, me, 405, ""},
		{open, "POST /raft/restore", nil, nil, 403, "the token is wrong"},
		{open, "POST /raft/restore", url.Values{"this is": {"no backup"}}, me, 409, "archive"},
	} {
		method, path, _ := strings.Cut(tt.request, " ")
		w := request(tt.handler, method, path, tt.form, tt.header...)
		if w.Code != tt.code || !strings.Contains(w.Body.String(), tt.want) {
			t.Errorf("%s %.50v %s: %d %s\nwant %d %s", tt.request, tt.form, tt.header, w.Code, w.Body, tt.code, tt.want)
		}
	}
	stop(t, node)
	if w := request(open, "GET", "/raft/backup", nil, me...); w.Code != 503 || w.Header().Get("Content-Disposition") != "" {
		t.Errorf("a stopped server answers GET backup with %d %v %s, want 503 and no attachment", w.Code, w.Header(), w.Body)
	}
	if w := request(open, "GET", "/raft/ready", nil); w.Code != 503 || !strings.Contains(w.Body.String(), "stopped") {
		t.Errorf("a server that has stopped is ready: %d %s", w.Code, w.Body)
	}
}

// A follower's HTTP handler accepts leadership transfers and membership changes too. raftctl status
// works through the URL of any server.
func TestHandlerOfFollower(t *testing.T) {
	need.Slow(t)
	synctest.Test(t, func(t *testing.T) {
		network, join := newVirtualNetwork(t), spell("n%c:7000", "123")
		nodes := map[string]*raftnode.Node{}
		start := func(id string, join []string) {
			trans := raft.NewNetworkTransport(network.listen(id+":7000"), 3, 10*time.Second, t.Output())
			nodes[id] = openNode(t, raftnode.Config{ID: id, Transport: trans, Join: join})
		}
		for _, id := range firstThree {
			start(id, join)
		}
		leader := leaderOf(t, nodes)
		var others []string
		for id := range nodes {
			if id != leader {
				others = append(others, id)
			}
		}
		h := &Handler{Raft: nodes[others[0]].Raft, Authorize: func(*http.Request) error { return nil }}
		post := func(path string, form url.Values) {
			t.Helper()
			// An election may be under way.
			for deadline := time.Now().Add(time.Minute); ; time.Sleep(10 * time.Millisecond) {
				w := request(h, "POST", path, form)
				if w.Code == 200 {
					return
				}
				if time.Now().After(deadline) {
					t.Fatalf("%s %v: %d %s", path, form, w.Code, w.Body)
				}
			}
		}
		get := func(path, want string) {
			t.Helper()
			for deadline := time.Now().Add(time.Minute); ; time.Sleep(10 * time.Millisecond) {
				w := request(h, "GET", path, nil)
				if strings.Contains(w.Body.String(), want) {
					return
				}
				if time.Now().After(deadline) {
					t.Fatalf("%s: %d %s\nwant %s", path, w.Code, w.Body, want)
				}
			}
		}
		get("/raft/ready", "ready")
		post("/raft/transfer", url.Values{"id": {others[1]}})
		if got := leaderOf(t, nodes); got != others[1] {
			t.Errorf("the leader is %s, want %s", got, others[1])
		}
		const address = "n4:7000"
		start("n4", append(join, address))
		post("/raft/members", url.Values{"add": {"n4"}, "address": {address}})
		get("/raft/status", address)
		post("/raft/members", url.Values{"remove": {"n4"}})
		stop(t, nodes["n4"])
		get("/raft/", "All is well.")

		if w := request(h, "POST", "/raft/restore", nil); w.Code != 409 || !strings.Contains(w.Body.String(), "send the archive to "+others[1]) {
			t.Errorf("a follower answers a restore with %d %s, want 409 and the leader's ID", w.Code, w.Body)
		}

		stop(t, nodes[leader])
		get("/raft/", "<title>Writes work without "+leader+". One more failure stops them.</title>")

		const server, another = "http://server", "http://another"
		t.Cleanup(network.serve("server", h))
		t.Cleanup(network.serve("another", http.NotFoundHandler()))
		for _, tt := range []struct {
			args string
			want int
			text string
		}{
			{server + "/raft/", 1, "Writes work without " + leader},
			{server + "/raft", 1, "Writes work without " + leader},
			{"-restart " + leader + " " + server, 0, ""},
			{"-restart " + others[1] + " " + server, 1, "writes would stop"},
			{"http://" + join[leader[1]-'1'] + " " + server, 1, "Writes work without " + leader},
			{another + "/raft/", 2, "/raft/status: 404 Not Found"},
			{another + " " + join[0], 2, "name all servers by URL"},
		} {
			if got, text := network.raftctl(strings.Fields("status " + tt.args)...); got != tt.want || !strings.Contains(text, tt.text) {
				t.Errorf("raftctl status %s: %d %s\nwant %d %s", tt.args, got, text, tt.want, tt.text)
			}
		}

		stop(t, nodes[others[1]])
		get("/raft/ready", "no leader")
		get("/raft/", "Nothing can be written: ")
	})
}

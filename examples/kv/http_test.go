package main

import (
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"
)

func TestKeyRequests(t *testing.T) {
	n := startNode(t)
	long := strings.Repeat("k", maxKey)
	big := strings.Repeat("v", int(n.conf.maxValue))
	// The rows run in order, and each depends on the writes of the earlier rows.
	for _, tt := range []struct {
		request, body string
		code          int
		want          string // the whole body if code is 200, and otherwise a part of the body
	}{
		{"GET /kv/a", "", 404, "no such key"},
		{"PUT /kv/a", "1", 204, ""},
		{"GET /kv/a", "", 200, "1"},
		{"PUT /kv/a", "2", 204, ""},
		{"GET /kv/a?consistency=linearizable", "", 200, "2"},
		{"GET /kv/a?consistency=stale", "", 200, "2"},
		{"GET /kv/b?consistency=stale", "", 404, "no such key"},
		{"GET /kv/a?consistency=maybe", "", 400, `consistency \"maybe\"`},
		{"DELETE /kv/a", "", 204, ""},
		// Deleting a missing key succeeds, so that a client can retry.
		{"DELETE /kv/a", "", 204, ""},
		{"GET /kv/a", "", 404, "no such key"},

		{"PUT /kv/dir/sub/file.go", "slashes", 204, ""},
		{"GET /kv/dir/sub/file.go", "", 200, "slashes"},
		{"GET /kv/dir%2Fsub%2Ffile.go", "", 200, "slashes"},
		{"PUT /kv/a//b", "empty part", 204, ""},
		{"GET /kv/a//b", "", 200, "empty part"},
		{"GET /kv/a/b", "", 404, "no such key"},
		{"PUT /kv/x/../y", "dots", 204, ""},
		{"GET /kv/x/../y", "", 200, "dots"},
		{"PUT /kv/%00%ff%20%E2%82%AC", "any bytes", 204, ""},
		{"GET /kv/%00%ff%20%E2%82%AC", "", 200, "any bytes"},

		{"PUT /kv/empty", "", 204, ""},
		{"GET /kv/empty", "", 200, ""},
		{"PUT /kv/big", big, 204, ""},
		{"GET /kv/big", "", 200, big},
		{"PUT /kv/big", big + "!", 413, "larger than 100000 bytes"},
		// -max-inflight is 1000000.
		{"PUT /kv/big", strings.Repeat(big, 11), 413, "larger than 100000 bytes"},
		{"GET /kv/big", "", 200, big},

		{"PUT /kv/", "1", 400, "between 1 and 4096 bytes"},
		{"PUT /kv/" + long, "1", 204, ""},
		{"PUT /kv/" + long + "k", "1", 400, "this one has 4097"},
		{"POST /kv/a", "1", 405, "does not support the method POST"},
		{"GET /nowhere", "", 404, ""},
		{"PUT /status", "", 405, ""},
		{"GET /hash?at_least=x", "", 400, "at_least"},
		{"GET /raft/ready", "", 200, "ready\n"},
		{"POST /raft/members", "", 400, "remove=ID"},
	} {
		method, path, _ := strings.Cut(tt.request, " ")
		code, got, _ := n.do(method, path, tt.body)
		if code != tt.code || code == 200 && got != tt.want || !strings.Contains(got, tt.want) {
			t.Errorf("%.60s: %d %.100q, want %d %.100q", tt.request, code, got, tt.code, tt.want)
		}
		if code >= 400 && strings.HasPrefix(path, "/kv") && !json.Valid([]byte(got)) {
			t.Errorf("%.60s: %q is not JSON", tt.request, got)
		}
	}
}

func TestHeaders(t *testing.T) {
	n := startNode(t)
	_, _, h := n.do("PUT", "/kv/a", "0123456789")
	written, err := strconv.ParseUint(h.Get(indexHeader), 10, 64)
	if err != nil || written == 0 {
		t.Fatalf("the header %s of a write is %q, want a log index", indexHeader, h.Get(indexHeader))
	}
	code, body, h := n.do("HEAD", "/kv/a", "")
	if code != 200 || body != "" || h.Get("Content-Length") != "10" {
		t.Errorf("HEAD returns %d %q %v, want 200, no body and Content-Length 10", code, body, h)
	}
	if got := h.Get(indexHeader); got != fmt.Sprint(written) {
		t.Errorf("%s of a read: %q, want %d", indexHeader, got, written)
	}

	req, _ := http.NewRequest("GET", n.url+"/kv/a", nil)
	req.Header.Set("Range", "bytes=2-4")
	if code, body, _ := n.send(req); code != 206 || body != "234" {
		t.Errorf("a range request returns %d %q, want 206 and 234", code, body)
	}
	req, _ = http.NewRequest("GET", n.url+"/kv/a", nil)
	req.Header.Set("If-None-Match", h.Get("ETag"))
	if code, _, _ := n.send(req); code != http.StatusNotModified {
		t.Errorf("a request with the current ETag returns %d, want 304", code)
	}
	n.must(204, "PUT", "/kv/a", "9876543210")
	if code, _, _ := n.send(req); code != 200 {
		t.Errorf("a request with an outdated ETag returns %d, want 200", code)
	}
}

// The limit on a value's size also applies to a chunked upload, which has no Content-Length.
func TestChunkedPut(t *testing.T) {
	n := startNode(t)
	for _, tt := range []struct{ size, code int }{{1000, 204}, {100_000, 204}, {100_001, 413}} {
		// The MultiReader hides the body's length from net/http.
		body := io.MultiReader(strings.NewReader(strings.Repeat("x", tt.size)))
		req, err := http.NewRequest("PUT", n.url+"/kv/chunked", body)
		if err != nil {
			t.Fatal(err)
		}
		if code, text, _ := n.send(req); code != tt.code {
			t.Errorf("%d bytes: %d %s, want %d", tt.size, code, text, tt.code)
		}
	}
}

func TestBudget(t *testing.T) {
	n := startNode(t)
	if !n.values.take(n.conf.maxInflight - 10) {
		t.Fatal("no room in an empty budget")
	}
	if code, text, _ := n.do("PUT", "/kv/a", "eleven byte"); code != 503 || !strings.Contains(text, `"none"`) {
		t.Errorf("a write beyond the budget returns %d %s, want 503 without effect", code, text)
	}
	for range 3 { // each write releases its share of the memory budget, so all three writes succeed
		n.must(204, "PUT", "/kv/a", "ten bytes.")
	}
}

func TestStatus(t *testing.T) {
	n := startNode(t)
	n.must(204, "PUT", "/kv/abc", "12345")
	st := n.statusOf()
	if st.ID != "n1" || st.State != "Leader" || st.Term == 0 || st.Leader != "n1" {
		t.Errorf("the status is %+v, want n1 as the leader", st)
	}
	if st.Keys != 1 || st.Bytes != 8 || len(st.Hash) != 64 {
		t.Errorf("%d keys, %d bytes, hash %q", st.Keys, st.Bytes, st.Hash)
	}
	if st.Index == 0 || st.AppliedIndex < st.Index || st.CommitIndex < st.AppliedIndex || st.LastIndex < st.CommitIndex {
		t.Errorf("indexes are out of order: %+v", st)
	}
	if want := []member{{"n1", n.node.Status().Address, "Voter", n.httpAddr}}; !slices.Equal(st.Members, want) {
		t.Errorf("the members are %+v, want %+v", st.Members, want)
	}
	var h stateHash
	if err := json.Unmarshal([]byte(n.must(200, "GET", fmt.Sprint("/hash?at_least=", st.Index), "")), &h); err != nil {
		t.Fatal(err)
	}
	if h != st.stateHash {
		t.Errorf("/hash says %v, /status says %v", h, st.stateHash)
	}
}

// Without a leader, writes and linearizable reads fail with a clear error, while stale reads and
// /status work.
func TestNoLeader(t *testing.T) {
	conf := testConfig(t, "n1")
	conf.requestTimeout = 100 * time.Millisecond
	conf.raftAddr = freeAddr(t)
	conf.join = []string{conf.raftAddr, freeAddr(t)} // no node runs at the second address
	n := startTestNode(t, conf)
	for _, tt := range []struct {
		request string
		code    int
		want    string
	}{
		{"PUT /kv/a", 503, `"outcome":"none"`},
		{"DELETE /kv/a", 503, `"outcome":"none"`},
		{"DELETE /cluster/n1", 503, "the leader is"},
		{"GET /kv/a", 503, "deadline exceeded"},
		{"GET /kv/a?consistency=stale", 404, "no such key"},
		{"GET /status", 200, `"state":"Follower"`},
	} {
		method, path, _ := strings.Cut(tt.request, " ")
		code, got, _ := n.do(method, path, "")
		if code != tt.code || !strings.Contains(got, tt.want) {
			t.Errorf("%s: %d %s, want %d %s", tt.request, code, got, tt.code, tt.want)
		}
	}
}

// A write with a conditional header such as If-Match is refused, because its client would wrongly
// rely on the condition being checked.
func TestConditionalWrites(t *testing.T) {
	n := startTestNode(t, testConfig(t, "n1"))
	n.must(204, "PUT", "/kv/a", "old")
	for _, header := range []string{"If-Match", "If-None-Match", "If-Unmodified-Since", "Content-Range"} {
		for _, method := range []string{"PUT", "DELETE"} {
			r := httptest.NewRequest(method, "/kv/a", strings.NewReader("new"))
			r.Header.Set(header, "*")
			w := httptest.NewRecorder()
			n.service.ServeHTTP(w, r)
			if w.Code != 400 {
				t.Errorf("%s with the header %s returns %d, want 400", method, header, w.Code)
			}
		}
	}
	if got := n.must(200, "GET", "/kv/a", ""); got != "old" {
		t.Errorf("a refused write has changed the value to %q", got)
	}
}

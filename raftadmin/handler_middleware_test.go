package raftadmin

import (
	"bytes"
	"compress/gzip"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"net/url"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/raftgroups"
	"github.com/hashicorp/raft/raftnode"
	"github.com/hashicorp/raft/testing/rafttest"
)

// This file tests the handlers behind hand-written wrappers that have the habits of common routers
// and middleware.

// soleServer returns the Handler of a cluster of one, whose backup has several gzip members.
func soleServer(t *testing.T, snapshots raft.SnapshotStore) (*Handler, *raftnode.Node) {
	node := openNode(t, raftnode.Config{ID: "<b>", Raft: quickAlone(), Store: raftnode.Store{Snapshots: snapshots}})
	_, _, err := node.Propose(t.Context(), []byte(largeCommand()))
	must(t, err)
	return &Handler{Raft: node.Raft, Authorize: allowAll}, node
}

// soleHost returns the HostHandler of a host h, which runs the groups alone.
func soleHost(t *testing.T, groups ...string) *HostHandler {
	host, err := raftgroups.Open(raftgroups.Config{ID: "h", Dir: t.TempDir(), Stream: new(rafttest.StreamNetwork).Listen("h"),
		Silence: 100 * time.Millisecond, Logger: slog.New(slog.DiscardHandler)})
	must(t, err)
	t.Cleanup(func() { must(t, host.Close(context.Background())) })
	for _, group := range groups {
		node, err := host.Open(group, new(rafttest.MockFSM), "h")
		must(t, err)
		_, _, err = node.Propose(t.Context(), []byte("x"))
		must(t, err)
	}
	return &HostHandler{Host: host, Authorize: allowAll}
}

func allowAll(*http.Request) error { return nil }

func gunzip(file []byte) ([]byte, error) {
	z, err := gzip.NewReader(bytes.NewReader(file))
	if err != nil {
		return nil, err
	}
	return io.ReadAll(z)
}

func TestSlashAfterARoute(t *testing.T) {
	t.Parallel()
	single, node := soleServer(t, nil)
	host := soleHost(t, "g", "backup")
	mountedAt := func(pattern string, h http.Handler) http.Handler {
		mux := http.NewServeMux()
		mux.Handle(pattern, h)
		return mux
	}
	const page, refusal = "200 <!doctype html>", "404 no such route: leave out the slash"
	browser := []string{"Accept", "text/html,*/*"}
	expect := func(h http.Handler, line, want string, header ...string) {
		t.Helper()
		method, path, _ := strings.Cut(line, " ")
		if w := request(h, method, path, nil, header...); !strings.HasPrefix(fmt.Sprint(w.Code, " ", w.Body), want) {
			t.Errorf("%s %q in %T: %d %.60q, want %s", line, header, h, w.Code, w.Body, want)
		}
	}
	for _, h := range []http.Handler{single, host, mountedAt("/raft/", single), http.StripPrefix("/raft/", single)} {
		expect(h, "GET /raft/ready/", "200 ready")
		expect(h, "GET /raft/backup/", refusal)
		expect(h, "GET /raft/backup/", refusal, "Accept", "text/html, image/gif", "User-Agent", "Java/17")
		expect(h, "GET /raft/members/", refusal)
		expect(h, "POST /raft/transfer/", refusal)
		expect(h, "GET /raft/status/", page)
		expect(h, "GET /raft/metrics/", page)
		expect(h, "GET /raft/backup/", page, browser...)
	}
	expect(host, "GET /raft/drain/", refusal)
	expect(host, "GET /raft/groups/backup/", page)
	expect(host, "GET /raft/groups/backup/backup/", refusal)
	expect(host, "GET /raft/groups/g/ready/", "200 ready")
	expect(mountedAt("GET /a/backup/", single), "GET /a/backup/", page)
	expect(mountedAt("/a/ready/{rest...}", host), "GET /a/ready/", page)
	expect(mountedAt("/backup/", single), "GET /backup/backup/", refusal)

	stop(t, node)
	must(t, host.Host.Close(t.Context()))
	expect(single, "GET /raft/ready/", "503")
	expect(single, "GET /raft/ready//", "503")
	expect(mountedAt("GET /raft/ready/{$}", single), "GET /raft/ready/", "503")
	expect(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		r.Pattern = "/raft/ready" // a router has ignored the slash
		single.ServeHTTP(w, r)
	}), "GET /raft/ready/", "503")
	expect(host, "GET /raft/ready/", "503")
}

// A wrapper may keep net/http from guessing a content type, and a wrong guess can run a script.
func TestEveryAnswerNamesItsContentType(t *testing.T) {
	t.Parallel()
	single, _ := soleServer(t, nil)
	host := soleHost(t, "g")
	for line, want := range map[string]string{
		"GET /": "text/html", "GET /status": "application/json", "GET /ready": "text/plain", "GET /metrics": "text/plain",
		"GET /backup": archiveType, "GET /nothing": "text/plain", "POST /members remove=n2": "text/plain", "POST /compare": "application/json",
		"host GET /hosts": "application/json", "host GET /ready": "text/plain", "host POST /drain undo=h": "text/plain",
	} {
		var h http.Handler = single
		rest, isOfHost := strings.CutPrefix(line, "host ")
		if isOfHost {
			h = host
		}
		parts := append(strings.Fields(rest), "")
		w := headerOnly{}
		h.ServeHTTP(w, httptest.NewRequest(parts[0], parts[1], strings.NewReader(parts[2])))
		if got := w.Header().Get("Content-Type"); !strings.HasPrefix(got, want) {
			t.Errorf("%s has the content type %q, want %s", line, got, want)
		}
	}
}

// headerOnly is a ResponseWriter that keeps only the header, and guesses no content type.
type headerOnly http.Header

func (w headerOnly) Header() http.Header       { return http.Header(w) }
func (headerOnly) Write(p []byte) (int, error) { return len(p), nil }
func (headerOnly) WriteHeader(int)             {}

// A form counts even if the service has parsed it. A body that is gone is refused, because an empty
// form would ask for a transfer to any server.
func TestBodyThatTheServiceHasRead(t *testing.T) {
	t.Parallel()
	single, _ := soleServer(t, nil)
	host := soleHost(t, "g")
	parse := func(r *http.Request) { r.FormValue("token") }
	consume := func(r *http.Request) { io.ReadAll(r.Body) }
	const missing = "the request's body is missing"
	for _, tt := range []struct {
		read             func(*http.Request)
		path, body, want string
	}{
		{parse, "/transfer", "id=nobody", "nobody"},
		{parse, "/transfer", "to=nobody", "must be a form with id=ID"},
		{parse, "/transfer", "id=%zz", missing},
		{parse, "/members", "remove=nobody", "No member has the ID nobody"},
		{parse, "/compare", "timeout=-1s", "such as timeout=30s"},
		{parse, "/drain", "undo=h", "has accepted"},
		{parse, "/restore", gzipMagic, missing},
		{consume, "/transfer", "id=nobody", missing},
		{consume, "/members", "remove=nobody", missing},
		{consume, "/compare", "timeout=1s", missing},
		{consume, "/drain", "undo=h", missing},
		{func(r *http.Request) { consume(r); r.Body = http.NoBody }, "/transfer", "id=nobody", missing},
		{func(r *http.Request) { r.Body.Close() }, "/transfer", "id=nobody", missing},
	} {
		web := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if tt.path == "/drain" {
				tt.read(r)
				host.ServeHTTP(w, r)
				return
			}
			(&Handler{Raft: single.Raft, Authorize: func(r *http.Request) error { tt.read(r); return nil }}).ServeHTTP(w, r)
		}))
		sized, chunked := strings.NewReader(tt.body), struct{ io.Reader }{strings.NewReader(tt.body)}
		for _, body := range []io.Reader{sized, chunked} {
			resp, err := web.Client().Post(web.URL+tt.path, formType, body)
			must(t, err)
			answer, err := io.ReadAll(resp.Body)
			must(t, errors.Join(err, resp.Body.Close()))
			if !strings.Contains(string(answer), tt.want) {
				t.Errorf("%s with %q in a %T: %s %s, want %q", tt.path, tt.body, body, resp.Status, answer, tt.want)
			}
		}
		web.Close()
	}
}

// The panic of a middleware's body must reach the HTTP server, which recovers from it.
func TestPanicOfABodyStaysInItsHandler(t *testing.T) {
	t.Parallel()
	h, _ := soleServer(t, nil)
	defer func() {
		if recover() == nil {
			t.Error("the panic was swallowed")
		}
	}()
	h.ServeHTTP(httptest.NewRecorder(), httptest.NewRequest("POST", "/restore", struct{ io.Reader }{}))
}

// hastyCompressor announces its encoding only in WriteHeader and Write, but passes a Flush on.
type hastyCompressor struct {
	http.ResponseWriter
	z *gzip.Writer
}

func (c hastyCompressor) WriteHeader(code int) {
	c.Header().Set("Content-Encoding", "gzip")
	c.ResponseWriter.WriteHeader(code)
}

func (c hastyCompressor) Write(p []byte) (int, error) {
	c.Header().Set("Content-Encoding", "gzip")
	return c.z.Write(p)
}

func (c hastyCompressor) Flush() { c.ResponseWriter.(http.Flusher).Flush() }

// falseFlusher has the method Flush, although the writer below it does not.
type falseFlusher struct{ http.ResponseWriter }

func (falseFlusher) Flush() { panic("flushing is not supported") }

func TestStatusAndBackupBehindWrappers(t *testing.T) {
	t.Parallel()
	single, _ := soleServer(t, nil)
	for _, h := range []http.Handler{single, soleHost(t, "g")} {
		for _, serve := range []http.HandlerFunc{
			func(w http.ResponseWriter, r *http.Request) { h.ServeHTTP(falseFlusher{w}, r) },
			func(w http.ResponseWriter, r *http.Request) {
				z := gzip.NewWriter(w)
				defer z.Close()
				h.ServeHTTP(hastyCompressor{w, z}, r)
			},
		} {
			web := httptest.NewServer(serve)
			defer web.Close()
			s := &hostSite{t: t, dir: t.TempDir()}
			s.expect("backup ./b "+web.URL, 0) // fetches the status first
		}
	}
}

// panickingSnapshots is a snapshot store whose readers panic at the last byte of a snapshot.
type panickingSnapshots struct{ raft.SnapshotStore }

func (s panickingSnapshots) Open(id string) (*raft.SnapshotMeta, io.ReadCloser, error) {
	meta, state, err := s.SnapshotStore.Open(id)
	if err == nil {
		state = io.NopCloser(io.MultiReader(io.LimitReader(state, meta.Size-1), struct{ io.Reader }{}))
	}
	return meta, state, err
}

// recoverAndHide serves a request as a service does that recovers from panics and hides the
// connection. The handler can't break that connection.
func recoverAndHide(h http.Handler, w http.ResponseWriter) {
	defer func() { _ = recover() }()
	h.ServeHTTP(struct{ http.ResponseWriter }{w}, httptest.NewRequest("GET", "/backup", nil))
}

func TestFailedBackupIsNoValidGzipFile(t *testing.T) {
	t.Parallel()
	broken := &breakableSnapshots{SnapshotStore: raft.NewInmemSnapshotStore()}
	broken.isBroken.Store(true)
	for _, store := range []raft.SnapshotStore{broken, panickingSnapshots{raft.NewInmemSnapshotStore()}} {
		h, _ := soleServer(t, store)
		w := httptest.NewRecorder()
		recoverAndHide(h, w)
		if content, err := gunzip(w.Body.Bytes()); err == nil || len(content) == 0 {
			t.Errorf("%T: the download expands to %d bytes, with the error %v", store, len(content), err)
		}
	}
}

// pausingWriter stalls in the write that completes the first gzip member.
type pausingWriter struct{ *httptest.ResponseRecorder }

func (w pausingWriter) Write(p []byte) (int, error) {
	n, err := w.ResponseRecorder.Write(p)
	if _, damage := gunzip(w.Body.Bytes()); damage == nil {
		time.Sleep(stallTimeout + time.Minute)
	}
	return n, err
}

func TestBackupThatWasGivenUpIsNoValidGzipFile(t *testing.T) {
	withStallSites(t, []string{"HTTP1"}, true, func(t *testing.T, s *stallSite) {
		w := pausingWriter{httptest.NewRecorder()}
		recoverAndHide(s.admin, w)
		if content, err := gunzip(w.Body.Bytes()); err == nil || len(content) == 0 {
			t.Errorf("the download expands to %d bytes, with the error %v", len(content), err)
		}
	})
}

// ServeMux panics if a pattern without a method overlaps the tutorial's "GET /".
func TestMountsInCommentsFitTheTutorial(t *testing.T) {
	for _, file := range []string{"handler.go", "host_handler.go", "example_test.go"} {
		source, err := os.ReadFile(file)
		must(t, err)
		mux := http.NewServeMux()
		for _, pattern := range append(captures(`\.Handle\("([^"]*)"`, string(source)), "GET /", "POST /") {
			mux.Handle(pattern, http.NotFoundHandler())
		}
		for _, method := range []string{"GET", "POST"} {
			if _, pattern := mux.Handler(httptest.NewRequest(method, "/raft/x", nil)); pattern != method+" /raft/" {
				t.Errorf("with the mount in %s, a %s is served by %q", file, method, pattern)
			}
		}
	}
}

// The table marks a host's route as protected, but the route itself has to call Authorize.
func TestProtectedRoutesOfAHostCallAuthorize(t *testing.T) {
	host := soleHost(t, "g")
	host.Authorize = func(*http.Request) error { return errors.New("not you") }
	for _, name := range protectedRoutes(hostRoutes()) {
		if w := request(host, "POST", "/raft/"+name, url.Values{"undo": {"h"}}); w.Code != http.StatusForbidden {
			t.Errorf("%s answers %d %s, want 403", name, w.Code, w.Body)
		}
	}
}

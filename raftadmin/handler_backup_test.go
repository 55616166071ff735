package raftadmin

import (
	"bufio"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/archive"
	"github.com/hashicorp/raft/raftnode"
)

// breakingWriter is a ResponseWriter whose Write passes on half of the bytes and then fails.
type breakingWriter struct{ http.ResponseWriter }

func (w breakingWriter) Write(p []byte) (int, error) {
	n, _ := w.ResponseWriter.Write(p[:len(p)/2])
	return n, io.ErrShortWrite
}

func (w breakingWriter) Unwrap() http.ResponseWriter { return w.ResponseWriter }

// The download of a backup succeeds if and only if the backup is complete, with HTTP/1.0 and with
// HTTP/1.1.
func TestBackupDownload(t *testing.T) {
	t.Parallel()
	store := &breakableSnapshots{SnapshotStore: raft.NewInmemSnapshotStore()}
	node := openNode(t, raftnode.Config{ID: "n1", Raft: quickAlone(), Store: raftnode.Store{Snapshots: store}})
	_, _, err := node.Propose(t.Context(), []byte(largeCommand()))
	must(t, err)
	h := &Handler{Raft: node.Raft, Authorize: func(*http.Request) error { return nil }}
	for _, version := range []string{"1.0", "1.1"} {
		download := func(serve http.HandlerFunc) error {
			server := httptest.NewServer(serve)
			defer server.Close()
			conn, err := net.Dial("tcp", server.Listener.Addr().String())
			must(t, err)
			defer conn.Close()
			fmt.Fprintf(conn, "GET /backup HTTP/%s\r\nHost: service\r\n\r\n", version)
			resp, err := http.ReadResponse(bufio.NewReader(conn), nil)
			if err != nil || resp.StatusCode != http.StatusOK {
				return fmt.Errorf("%v, %v", resp, err)
			}
			body, err := io.ReadAll(resp.Body)
			if _, damage := archive.Verify(strings.NewReader(string(body))); err == nil && damage != nil {
				t.Errorf("HTTP/%s: the download has succeeded, but the backup is damaged: %v", version, damage)
			}
			return err
		}
		if err := download(func(w http.ResponseWriter, r *http.Request) {
			_ = http.NewResponseController(w).SetWriteDeadline(time.Now())
			h.ServeHTTP(w, r)
		}); err != nil {
			t.Errorf("HTTP/%s: the service's write timeout ends a backup: %v", version, err)
		}
		if download(func(w http.ResponseWriter, r *http.Request) { h.ServeHTTP(breakingWriter{w}, r) }) == nil {
			t.Errorf("HTTP/%s: the client sees no error although the response was truncated", version)
		}
		store.isBroken.Store(true)
		for name, serve := range map[string]http.HandlerFunc{
			"hides the connection": func(w http.ResponseWriter, r *http.Request) { h.ServeHTTP(struct{ http.ResponseWriter }{w}, r) },
			"recovers from panics": func(w http.ResponseWriter, r *http.Request) {
				defer func() { _ = recover() }()
				h.ServeHTTP(w, r)
			},
		} {
			if download(serve) == nil {
				t.Errorf("HTTP/%s: the client sees no error for a failed backup if the service %s", version, name)
			}
		}
		store.isBroken.Store(false)
	}
}

// A browser gets a backup only if its request provably comes from the same site. Clients that are
// not browsers are exempt from this check. Without TLS, a browser's GET has neither Sec-Fetch-Site
// nor Origin, so the handler checks the Referer.
func TestBackupForBrowsers(t *testing.T) {
	t.Parallel()
	node := openNode(t, raftnode.Config{ID: "n1", Raft: quickAlone()})
	_, _, err := node.Propose(t.Context(), []byte("x"))
	must(t, err)
	const agent, browser = "User-Agent", "Mozilla/5.0 (X11; Linux x86_64; rv:140.0) Gecko/20100101 Firefox/140.0"
	for _, tt := range []struct {
		header   []string
		isServed bool
	}{
		{[]string{agent, "curl/8.14.1"}, true},
		{[]string{agent, "Mozilla/5.0 (Windows NT; Windows NT 10.0; en-US) WindowsPowerShell/5.1"}, true},
		{[]string{agent, browser, "Sec-Fetch-Site", "none"}, true},
		{[]string{agent, browser, "Referer", "http://example.com/raft/backup"}, true},
		{[]string{agent, browser}, false},
		{[]string{agent, browser, "Referer", "http://example.com.other.test/"}, false},
		{[]string{agent, browser, "Referer", "http://example.com:81/"}, false},
		{[]string{"Referer", "http://other.test/example.com"}, false},
		{[]string{"Upgrade-Insecure-Requests", "1"}, false},
	} {
		isAsked := false
		w := request(&Handler{Raft: node.Raft, Authorize: func(*http.Request) error { isAsked = true; return nil }}, "GET", "/raft/backup", nil, tt.header...)
		hasLink := strings.Contains(w.Body.String(), `<a href="backup">`)
		if (w.Code == http.StatusOK) != tt.isServed || isAsked != tt.isServed || hasLink == tt.isServed {
			t.Errorf("with the headers %q the response is %d %.80q; want a backup: %v", tt.header, w.Code, w.Body, tt.isServed)
		}
	}
}

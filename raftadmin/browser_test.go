package raftadmin

import (
	"net/http"
	"net/http/httptest"
	"os/exec"
	"strings"
	"sync/atomic"
	"testing"
)

// The page in a browser shows what has changed since it was opened, and says so when its own server is gone.
func TestPageRenewsItself(t *testing.T) {
	browser, err := exec.LookPath("chromium")
	if err != nil {
		t.Skip("there is no chromium")
	}
	t.Parallel()
	for _, tt := range []struct {
		about string
		then  http.HandlerFunc // answers all requests but the first
		want  string
	}{
		{"a server dies", func(w http.ResponseWriter, r *http.Request) {
			servePage(w, clusterTemplate, newPage(judge(of(3).dead(1), now)))
		}, ">Writes work without n1. One more failure stops them.</h1>"},
		{"the page's own server dies", func(http.ResponseWriter, *http.Request) { panic(http.ErrAbortHandler) }, ">The server of this page has not answered for"},
	} {
		t.Run(tt.about, func(t *testing.T) {
			var requests atomic.Int32
			server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				if requests.Add(1) == 1 {
					servePage(w, clusterTemplate, newPage(judge(of(3), now)))
				} else {
					tt.then(w, r)
				}
			}))
			defer server.Close()
			// The clock of the page goes on at once whenever it waits for nothing else.
			dom, err := exec.CommandContext(t.Context(), browser, "--headless", "--no-sandbox", "--disable-gpu", "--no-first-run", "--password-store=basic",
				"--disable-background-networking", "--no-proxy-server", "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1",
				"--user-data-dir="+t.TempDir(), "--virtual-time-budget=5000", "--dump-dom", server.URL).Output()
			if err != nil {
				t.Fatal(err)
			}
			if !strings.Contains(string(dom), tt.want) {
				t.Errorf("%q is missing in\n%s", tt.want, dom)
			}
		})
	}
}

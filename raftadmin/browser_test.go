package raftadmin

import (
	"net/http"
	"net/http/httptest"
	"os/exec"
	"strings"
	"sync/atomic"
	"testing"
)

// In a browser, the status page updates itself when the cluster changes, and shows a warning when its own server stops
// answering.
func TestPageRenewsItself(t *testing.T) {
	browser, err := exec.LookPath("chromium")
	if err != nil {
		t.Skip("chromium is not installed")
	}
	t.Parallel()
	for _, tt := range []struct {
		about string
		then  http.HandlerFunc // answers all requests but the first
		want  string
	}{
		{"a server dies", func(w http.ResponseWriter, r *http.Request) {
			servePage(w, clusterTemplate, newPage(judge(healthy(3).dead(1), now)))
		}, ">Writes work without n1. One more failure stops them.</h1>"},
		{"the page's own server dies", func(http.ResponseWriter, *http.Request) { panic(http.ErrAbortHandler) }, ">The server of this page has not answered for"},
	} {
		t.Run(tt.about, func(t *testing.T) {
			var requests atomic.Int32
			server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				if requests.Add(1) == 1 {
					servePage(w, clusterTemplate, newPage(judge(healthy(3), now)))
				} else {
					tt.then(w, r)
				}
			}))
			defer server.Close()
			// With --virtual-time-budget, the page's timers fire as soon as the page has nothing else to wait for.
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

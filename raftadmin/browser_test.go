package raftadmin

import (
	"io"
	"net/http"
	"net/http/httptest"
	"os/exec"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/hashicorp/raft/internal/testkit/need"
)

// In a browser, the status page updates itself when the cluster changes, and shows a warning when
// its own server stops answering.
func TestPageRenewsItself(t *testing.T) {
	need.Slow(t)
	needTools(t, "chromium")
	t.Parallel()
	for _, tt := range []struct {
		about string
		then  http.HandlerFunc // answers every request after the first request
		want  string
	}{
		{"a server dies", func(w http.ResponseWriter, r *http.Request) {
			servePage(w, clusterTemplate, newPage(judge(healthy(3).dead(1), now)))
		}, ">Writes work without n1. One more failure stops them.</h1>"},
		{"the page's own server dies", func(http.ResponseWriter, *http.Request) { panic(http.ErrAbortHandler) }, ">The server of this page has not answered for"},
		{"a login page answers", func(w http.ResponseWriter, _ *http.Request) { io.WriteString(w, "<title>Sign in</title>") },
			">The server of this page has not answered for"},
		{"the mount is named like a route", func(w http.ResponseWriter, r *http.Request) {
			if _, ok := correctSlash(w, r, protectedRoutes(routes())); ok {
				servePage(w, clusterTemplate, newPage(judge(healthy(3).dead(1), now)))
			}
		}, ">Writes work without n1. One more failure stops them.</h1>"},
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
			if dom := render(t, server.URL+"/backup/"); !strings.Contains(dom, tt.want) {
				t.Errorf("%q is missing in\n%s", tt.want, dom)
			}
		})
	}
}

// render opens a URL in headless chromium, and returns the document after five seconds of virtual
// time.
func render(t *testing.T, url string) string {
	t.Helper()
	// With --virtual-time-budget, the page's timers fire as soon as the page has nothing else to
	// wait for.
	dom, err := exec.CommandContext(t.Context(), "chromium", "--headless", "--no-sandbox", "--disable-gpu", "--no-first-run", "--password-store=basic",
		"--disable-background-networking", "--no-proxy-server", "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1",
		"--user-data-dir="+t.TempDir(), "--virtual-time-budget=5000", "--dump-dom", url).Output()
	if err != nil {
		t.Fatal(err)
	}
	return string(dom)
}

// measureAddresses is a test page that loads /cluster and /host, each in a narrow and a wide frame.
// The query string of the test page is an address. For each frame the script prints whether the
// address appears, how many of its occurrences are broken across lines, and whether the frame
// scrolls sideways.
const measureAddresses = `<!doctype html><pre></pre><script>
const address = location.search.slice(1);
for (const path of ["cluster", "host"]) for (const width of [320, 1000]) {
	const frame = Object.assign(document.createElement("iframe"), {src: path, width, height: 2000});
	frame.onload = () => {
		const page = frame.contentDocument, texts = page.createTreeWalker(page.body, NodeFilter.SHOW_TEXT);
		let found = false, broken = 0;
		while (texts.nextNode()) {
			const at = texts.currentNode.data.indexOf(address), range = page.createRange();
			if (at < 0) continue;
			range.setStart(texts.currentNode, at);
			range.setEnd(texts.currentNode, at + address.length);
			found = true;
			if (range.getClientRects().length > 1) broken++;
		}
		document.querySelector("pre").append([path, width, "found", found, "broken", broken,
			"scrolls", page.documentElement.scrollWidth > width].join(" ") + "\n");
	};
	document.body.append(frame);
}
</script>`

// A browser shows a long address on one line, in tables and in sentences, and the page still fits a
// narrow window.
func TestAddressesDoNotBreak(t *testing.T) {
	need.Slow(t)
	needTools(t, "chromium")
	t.Parallel()
	const address = "my-service-2.my-peers.my-namespace.svc.cluster.local:7000"
	report := judge(healthy(3).dead(1), now)
	report.Servers[0].Address = address
	report.Servers[0].State = "does not answer at " + address
	report.Advice = []string{"The server at " + address + " is down: `raftctl remove n1 " + address + "`"}
	hosts := &hostsReport{Summary: "n1 at " + address + " is down.", Hosts: []hostVerdict{{ID: "n1", Address: address, State: "does not answer: connection refused"}}}
	mux := http.NewServeMux()
	mux.HandleFunc("/{$}", func(w http.ResponseWriter, _ *http.Request) { io.WriteString(w, measureAddresses) })
	mux.HandleFunc("/cluster", func(w http.ResponseWriter, _ *http.Request) { servePage(w, clusterTemplate, newPage(report)) })
	mux.HandleFunc("/host", func(w http.ResponseWriter, _ *http.Request) {
		servePage(w, hostTemplate, hostPage{hostsReport: hosts, Advice: splitAdvice(report.Advice)})
	})
	server := httptest.NewServer(mux)
	defer server.Close()
	results, _, _ := strings.Cut(render(t, server.URL+"/?"+address), "</pre>")
	for _, frame := range []string{"cluster 320", "cluster 1000", "host 320", "host 1000"} {
		if want := frame + " found true broken 0 scrolls false"; !strings.Contains(results, want) {
			t.Errorf("the browser's measurements lack %q:\n%s", want, results)
		}
	}
}

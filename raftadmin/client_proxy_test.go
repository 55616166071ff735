package raftadmin

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"path/filepath"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/testkit/need"
)

// hangUp is the status of an impatientProxy that closes the connection without an answer.
const hangUp = 0

// impatientProxy is a proxy that gives up on every request to a protected route.
type impatientProxy struct {
	url      string
	requests atomic.Int32 // those that it has given up on
}

// newImpatientProxy returns a proxy for n1 that gives up with a status. If delivers is true, the
// server has carried out the request by then.
func newImpatientProxy(s *hostSite, status int, delivers bool) *impatientProxy {
	server, err := url.Parse(s.web)
	must(s.t, err)
	p, forward := new(impatientProxy), httputil.NewSingleHostReverseProxy(server)
	web := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Method == http.MethodGet && !strings.HasSuffix(r.URL.Path, "/backup") {
			forward.ServeHTTP(w, r)
			return
		}
		p.requests.Add(1)
		if r.Header.Del("Expect"); delivers {
			forward.ServeHTTP(httptest.NewRecorder(), r)
		} else {
			io.Copy(io.Discard, r.Body)
		}
		if status == hangUp {
			panic(http.ErrAbortHandler)
		}
		w.WriteHeader(status)
		fmt.Fprint(w, "<html>no answer</html>")
	}))
	s.t.Cleanup(web.Close)
	p.url = web.URL + "/n1/raft/"
	return p
}

// isRestored follows the advice in the output of a restore: it compares the entry that the advice
// names with that of a dry run.
func isRestored(s *hostSite, output, dryRun string) bool {
	s.t.Helper()
	entry := func(pattern, text string) uint64 {
		index, err := strconv.ParseUint(strings.Join(captures(pattern, text), ""), 10, 64)
		if err != nil {
			s.t.Fatalf("there is not one %q in:\n%s", pattern, text)
		}
		return index
	}
	return entry(`(?m)^replace .* up to entry (\d+)$`, s.expect(dryRun, 2, "nothing was changed yet")) > entry(`beyond entry (\d+)`, output)
}

func TestRestoreThroughAProxyThatGivesUp(t *testing.T) {
	t.Parallel()
	s := newClusterSite(t, unchanged)
	s.expect("backup -token-file ./token ./b URL/n1", 0)
	for status, want := range map[int]string{
		408: "a proxy has timed out", 504: "a proxy has timed out", 524: "a proxy has timed out",
		502: "may have timed out", 503: "may have timed out", hangUp: "If a proxy is in between, it may have timed out",
	} {
		s.put("later")
		for _, delivers := range []bool{false, true} {
			p := newImpatientProxy(s.hostSite, status, delivers)
			output := s.expect("restore -yes -token-file ./token ./b "+p.url, 2, want, "the restore may have taken effect", "without -yes")
			if n := p.requests.Load(); n != 1 {
				t.Errorf("status %d: raftctl has sent %d restores", status, n)
			}
			if got := isRestored(s.hostSite, output, "restore -token-file ./token ./b "+p.url); got != delivers {
				t.Errorf("status %d: by the advice, the restore has taken effect: %v, want %v:\n%s", status, got, delivers, output)
			}
		}
		s.expectCommands("first")
	}
}

func TestOtherCommandsThroughAProxyThatGivesUp(t *testing.T) {
	t.Parallel()
	s := newClusterSite(t, unchanged)
	for _, status := range []int{408, 502, 504, hangUp} {
		p := newImpatientProxy(s.hostSite, status, false)
		for command, want := range map[string]string{
			"backup -token-file ./token ./b": "no backup was written", "compare": "raftctl compare: ",
			"add n2 127.0.0.1:1": "the change may have taken effect", "remove n1": "the change may have taken effect",
			"transfer": "the change may have taken effect",
		} {
			s.expect(command+" "+p.url, 2, want, "timed out", "name a server's own URL")
		}
	}
}

func TestNoProxyIsBlamedForTheHandlersAnswer(t *testing.T) {
	web := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { respond(w, "", raft.ErrLeadershipLost) }))
	defer web.Close()
	s := &hostSite{t: t}
	if output := s.expect("transfer "+web.URL, 2, "503"); strings.Contains(output, "proxy") {
		t.Error(output)
	}
}

func TestHostsBehindAProxyThatGivesUp(t *testing.T) {
	need.Slow(t)
	t.Parallel()
	s := newHostSite(t, map[string][]string{"a": firstThree})
	s.expect("backup -token-file ./token ./b URL/n1", 0)
	for _, delivers := range []bool{false, true} {
		p := newImpatientProxy(s, http.StatusGatewayTimeout, delivers)
		output := s.expect("restore -yes -token-file ./token ./b "+p.url, 2, "a proxy has timed out", "with -group a and the file ", "a.snap")
		if got := isRestored(s, output, "restore -token-file ./token -group a ./b/a.snap "+p.url); got != delivers {
			t.Errorf("by the advice, the restore has taken effect: %v, want %v:\n%s", got, delivers, output)
		}
		s.expect("drain -token-file ./token n1 "+p.url, 2, "a proxy has timed out", "the change may have taken effect")
	}
}

// snapshottingClient is the client of a server that writes its snapshot for longer than raftctl
// waits.
type snapshottingClient struct{ client }

func (snapshottingClient) download(ctx context.Context, _ *groupVerdict, _ io.Writer) error {
	<-ctx.Done()
	return ctx.Err()
}

func TestBackupSaysWhatToDoAboutASlowSnapshot(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		began, j := time.Now(), &archiveJob{client: snapshottingClient{}}
		_, err := j.download(t.Context(), nil, filepath.Join(t.TempDir(), "b"))
		if took := time.Since(began); took != 10*time.Minute || !hasAll(fmt.Sprint(err), []string{"writes its snapshot", "curl"}) {
			t.Errorf("after %v: %v", took, err)
		}
	})
}

// No proxy is involved, or it only passes on that the server is down.
func TestNoTimeoutIsBlamedForAStatusThatFails(t *testing.T) {
	for name, serve := range map[string]http.HandlerFunc{
		"a proxy finds the server down": func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusBadGateway) },
		"the port speaks another protocol": func(w http.ResponseWriter, _ *http.Request) {
			conn, _, err := http.NewResponseController(w).Hijack()
			if err == nil {
				fmt.Fprint(conn, "SSH-2.0-OpenSSH\r\n")
				conn.Close()
			}
		},
	} {
		web := httptest.NewServer(serve)
		defer web.Close()
		s := &hostSite{t: t}
		if output := s.expect("status "+web.URL, 2); strings.Contains(output, "timeout") || strings.Contains(output, "timed out") {
			t.Errorf("%s: %s", name, output)
		}
	}
}

// A server that is killed closes its connections too, and its operator may have no proxy.
func TestAServerThatDiesIsNamedBeforeAProxy(t *testing.T) {
	t.Parallel()
	s := newClusterSite(t, unchanged)
	output := s.expect("transfer "+newImpatientProxy(s.hostSite, hangUp, false).url, 2)
	about, _, _ := strings.Cut(output, "If a proxy")
	if !strings.Contains(about, "the server may") || strings.Contains(about, "proxy") {
		t.Error(output)
	}
}

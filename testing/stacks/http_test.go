package stacks

import (
	"compress/gzip"
	"io"
	"log"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"net/url"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/gin-gonic/gin"
	"github.com/go-chi/chi/v5"
	chiware "github.com/go-chi/chi/v5/middleware"
	"github.com/gorilla/handlers"
	"github.com/gorilla/mux"
	"github.com/hashicorp/raft/raftadmin"
	"github.com/labstack/echo/v4"
	echoware "github.com/labstack/echo/v4/middleware"
	"go.opentelemetry.io/contrib/instrumentation/net/http/otelhttp"
	"go.opentelemetry.io/otel/sdk/trace"
)

// routers mount a handler at /raft/, behind their usual middleware.
var routers = map[string]func(http.Handler) http.Handler{
	"chi": func(h http.Handler) http.Handler {
		r := chi.NewRouter()
		r.Use(chiware.Recoverer, chiware.Compress(5), chiware.Timeout(time.Minute))
		r.Mount("/raft", h)
		return r
	},
	"gin": func(h http.Handler) http.Handler {
		gin.SetMode(gin.ReleaseMode)
		g := gin.New()
		g.Use(gin.LoggerWithWriter(io.Discard), gin.RecoveryWithWriter(io.Discard))
		g.Any("/raft/*rest", gin.WrapH(h))
		return g
	},
	"echo": func(h http.Handler) http.Handler {
		e := echo.New()
		e.Logger.SetOutput(io.Discard)
		e.Use(echoware.Recover(), echoware.Gzip(), echoware.MethodOverrideWithConfig(echoware.MethodOverrideConfig{Getter: echoware.MethodFromForm("_method")}))
		e.Any("/raft/*", echo.WrapHandler(h))
		return e
	},
	"gorilla": func(h http.Handler) http.Handler {
		r := mux.NewRouter()
		r.PathPrefix("/raft/").Handler(h)
		recovering := handlers.RecoveryHandler(handlers.RecoveryLogger(log.New(io.Discard, "", 0)))
		return recovering(handlers.LoggingHandler(io.Discard, handlers.HTTPMethodOverrideHandler(handlers.CompressHandler(r))))
	},
	"otelhttp": func(h http.Handler) http.Handler {
		m := http.NewServeMux()
		m.Handle("/raft/", h)
		return otelhttp.NewHandler(m, "admin", otelhttp.WithTracerProvider(trace.NewTracerProvider()),
			otelhttp.WithMessageEvents(otelhttp.ReadEvents, otelhttp.WriteEvents))
	},
}

// accessLog has the ResponseWriter of most hand-written middleware, without Flush and Unwrap.
func accessLog(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { next.ServeHTTP(struct{ http.ResponseWriter }{w}, r) })
}

// inEachStack runs a test with the URL of h in each router, with and without an accessLog around it.
func inEachStack(t *testing.T, h http.Handler, test func(t *testing.T, url string)) {
	for name, mount := range routers {
		for name, stack := range map[string]http.Handler{name: mount(h), name + " in an access log": accessLog(mount(h))} {
			t.Run(name, func(t *testing.T) {
				web := httptest.NewUnstartedServer(stack)
				web.Config.ErrorLog = slog.NewLogLogger(slog.DiscardHandler, 0)
				web.Start()
				defer web.Close()
				test(t, web.URL+"/raft/")
			})
		}
	}
}

func allow(*http.Request) error { return nil }

func raftctl(t *testing.T, want int, args ...string) {
	t.Helper()
	cmd := commandAs("raftctl", args...)
	if output, _ := cmd.CombinedOutput(); cmd.ProcessState.ExitCode() != want {
		t.Errorf("raftctl %s: %v, want exit status %d:\n%s", args, cmd.ProcessState, want, output)
	}
}

// curl asks for no compression.
var curl = &http.Client{Transport: &http.Transport{DisableCompression: true, DisableKeepAlives: true}}

// get returns the status and the body of a response. The status is 0 if the connection broke.
func get(url string) (status int, body string) {
	resp, err := curl.Get(url)
	if err != nil {
		return 0, ""
	}
	defer resp.Body.Close()
	all, err := io.ReadAll(resp.Body)
	if err != nil {
		return 0, string(all)
	}
	return resp.StatusCode, string(all)
}

func expectGet(t *testing.T, url string, want int, beginning string) {
	t.Helper()
	if status, body := get(url); status != want || !strings.HasPrefix(body, beginning) {
		t.Errorf("GET %s: %d %.60q, want %d %q", url, status, body, want, beginning)
	}
}

func TestHandler(t *testing.T) {
	c := startCluster(t, quiet, 1<<20)
	inEachStack(t, &raftadmin.Handler{Raft: c.nodes["a"].Raft, Authorize: allow}, func(t *testing.T, at string) {
		target, file := c.follower(t), filepath.Join(t.TempDir(), "backup")
		raftctl(t, 0, "transfer", target, at)
		if leader := c.leader(t); leader != target {
			t.Errorf("%s leads after a transfer to %s", leader, target)
		}
		raftctl(t, 0, "backup", file, at)
		raftctl(t, 0, "restore", "-yes", file, at)
		c.leader(t)
		expectGet(t, at, http.StatusOK, "<!doctype html>")
		expectGet(t, at+"ready/", http.StatusOK, "ready")
		expectGet(t, at+"backup/", http.StatusNotFound, "no such route")

		resp, err := curl.PostForm(at+"transfer", url.Values{"id": {"nobody"}})
		must(t, err, resp.Body.Close())
		if resp.StatusCode != http.StatusConflict {
			t.Errorf("a transfer to a server that is no member: %s", resp.Status)
		}
	})
}

func TestHostHandler(t *testing.T) {
	hosts, _ := startHosts(t, quiet, "backup", "x/y")
	inEachStack(t, &raftadmin.HostHandler{Host: hosts[0], Authorize: allow}, func(t *testing.T, at string) {
		dir := filepath.Join(t.TempDir(), "backups")
		raftctl(t, 0, "backup", dir, at)
		raftctl(t, 0, "drain", "-undo", "b", at)
		expectGet(t, at+"groups/backup/", http.StatusOK, "<!doctype html>")
		expectGet(t, at+"groups/backup/backup/", http.StatusNotFound, "no such route")
	})
	must(t, hosts[0].Close(t.Context()))
	inEachStack(t, &raftadmin.HostHandler{Host: hosts[0]}, func(t *testing.T, at string) {
		expectGet(t, at+"ready/", http.StatusServiceUnavailable, "this host has stopped")
	})
}

// The download of a backup that fails is never a valid gzip file, even if it ends cleanly.
func TestFailedBackup(t *testing.T) {
	c := startCluster(t, quiet, 4<<20)
	c.areSnapshotsBroken.Store(true)
	inEachStack(t, &raftadmin.Handler{Raft: c.nodes["a"].Raft, Authorize: allow}, func(t *testing.T, at string) {
		status, body := get(at + "backup")
		z, err := gzip.NewReader(strings.NewReader(body))
		must(t, err)
		if _, err := io.Copy(io.Discard, z); err == nil {
			t.Errorf("the download has the status %d, and expands", status)
		}
		raftctl(t, 2, "backup", filepath.Join(t.TempDir(), "backup"), at)
	})
}

// chi tells the handler where it is mounted.
func TestPageAtAMountNamedLikeARoute(t *testing.T) {
	r := chi.NewRouter()
	r.Mount("/admin/members", &raftadmin.Handler{Raft: startCluster(t, quiet, 0).nodes["a"].Raft})
	web := httptest.NewServer(r)
	defer web.Close()
	expectGet(t, web.URL+"/admin/members/", http.StatusOK, "<!doctype html>")
	expectGet(t, web.URL+"/admin/members/members/", http.StatusNotFound, "no such route")
}

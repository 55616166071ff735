package raftadmin

import (
	"bytes"
	"fmt"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/raftnode"
	"github.com/hashicorp/raft/testing/rafttest"
)

// urlSite has the cluster of n1, n2 and n3, in which n1 leads, and the cluster of x alone.
type urlSite struct {
	*testing.T
	network *virtualNetwork
	dir     string
	nodes   map[string]*raftnode.Node
	served  int
}

var urlSiteAddresses = spell("n%c:7000", "123")

func inURLSite(t *testing.T, test func(s *urlSite)) {
	synctest.Test(t, func(t *testing.T) {
		s := &urlSite{T: t, network: newVirtualNetwork(t), dir: t.TempDir(), nodes: map[string]*raftnode.Node{}}
		for _, id := range spell("n%c", "123") {
			s.start(id, urlSiteAddresses...)
		}
		s.start("x")
		time.Sleep(time.Minute)
		s.expect(0, "", append([]string{"transfer", "n1"}, urlSiteAddresses...)...)
		time.Sleep(time.Second)
		test(s)
	})
}

func (s *urlSite) config(id string, join ...string) raftnode.Config {
	config := raftnode.Config{ID: id, Dir: filepath.Join(s.dir, id), Advertise: id + ":7000", Join: join, Logger: slog.New(slog.DiscardHandler)}
	s.network.connect(&config)
	return config
}

func (s *urlSite) start(id string, join ...string) {
	node, err := raftnode.Open(s.config(id, join...), new(rafttest.MockFSM))
	must(s.T, err)
	s.nodes[id] = node
	s.Cleanup(func() { stop(s.T, node) })
}

func (s *urlSite) handler(id string) *Handler {
	return &Handler{Raft: s.nodes[id].Raft, Authorize: func(*http.Request) error { return nil }}
}

// url serves the public routes by one handler, and the others by another.
func (s *urlSite) url(public, protected http.Handler) string {
	s.served++
	host := fmt.Sprint("web", s.served)
	s.Cleanup(s.network.serve(host, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Method == http.MethodPost || strings.HasSuffix(r.URL.Path, "backup") {
			protected.ServeHTTP(w, r)
		} else {
			public.ServeHTTP(w, r)
		}
	})))
	return "http://" + host + "/raft/"
}

func (s *urlSite) urlOf(id string) string { return s.url(s.handler(id), s.handler(id)) }

func (s *urlSite) expect(exit int, text string, args ...string) {
	s.Helper()
	if got, output := s.network.raftctl(args...); got != exit || !strings.Contains(output, text) {
		s.Errorf("raftctl %s: want the exit status %d and %q, got %d:\n%s", args[0], exit, text, got, output)
	}
}

func TestCommandsReachNoOtherCluster(t *testing.T) {
	inURLSite(t, func(s *urlSite) {
		file, balancer := filepath.Join(s.dir, "backup"), s.url(s.handler("n2"), s.handler("x"))
		s.expect(0, "whole backup", "backup", file, s.urlOf("n1"))
		good, _ := os.ReadFile(file)
		index := s.nodes["x"].LastIndex()

		s.expect(2, "two clusters", "backup", file, balancer)
		s.expect(2, "nothing was changed", "restore", "-yes", file, balancer)
		s.expect(2, "two clusters", "remove", "n3", balancer)
		s.expect(2, "would be replaced", "backup", file, s.urlOf("x"))
		s.expect(2, "the backup is of", "backup", file+"2", s.url(s.handler("n2"), http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			r.Header.Del(clusterHeader) // as the previous release ignores it
			s.handler("x").ServeHTTP(w, r)
		})))
		if now, _ := os.ReadFile(file); !bytes.Equal(now, good) || s.nodes["x"].LastIndex() != index {
			s.Error("the backup or the other cluster has changed")
		}
	})
}

func TestDemoteStaysWithTheClusterOfItsFirstStatus(t *testing.T) {
	inURLSite(t, func(s *urlSite) {
		var hasTransferred atomic.Bool
		balancer := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if hasTransferred.Swap(hasTransferred.Load() || r.Method == http.MethodPost) {
				s.handler("x").ServeHTTP(w, r)
			} else {
				s.handler("n2").ServeHTTP(w, r)
			}
		})
		s.expect(2, "two clusters", "demote", "n1", s.url(balancer, balancer))
	})
}

// A new cluster may get its ID between the status and the command.
func TestStatusWithoutAnIDStopsOnlyBackupsAndRestores(t *testing.T) {
	inURLSite(t, func(s *urlSite) {
		early := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			answer := httptest.NewRecorder()
			s.handler("n2").ServeHTTP(answer, r)
			fmt.Fprint(w, strings.ReplaceAll(answer.Body.String(), s.nodes["n2"].Status().Cluster.String(), "0"))
		})
		file, url := filepath.Join(s.dir, "backup"), s.url(early, s.handler("n2"))
		s.expect(0, "whole backup", "backup", file, s.urlOf("n1"))
		s.expect(2, "has just been founded", "backup", file, url)
		s.expect(2, "has just been founded", "restore", "-yes", file, url)
		s.expect(0, "", "transfer", url)
	})
}

func TestNextURLIsTriedOnlyAfterACertainRefusal(t *testing.T) {
	inURLSite(t, func(s *urlSite) {
		// The first request is refused, whichever server gets it.
		var requests atomic.Int32
		var status int
		var urls []string
		for _, id := range spell("n%c", "123") {
			urls = append(urls, s.url(s.handler(id), http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				if requests.Add(1) == 1 {
					http.Error(w, "not here", status)
				} else {
					s.handler(id).ServeHTTP(w, r)
				}
			})))
		}
		file := filepath.Join(s.dir, "backup")
		for _, tt := range []struct {
			status, exit int
			args         []string
		}{
			{503, 0, []string{"backup", file}},
			{403, 0, []string{"restore", "-yes", file}},
			{409, 2, []string{"restore", "-yes", file}},
			{503, 2, []string{"restore", "-yes", file}},
			{403, 0, []string{"transfer"}},
			{409, 0, []string{"transfer"}},
			{503, 2, []string{"transfer"}},
			{504, 2, []string{"transfer"}},
		} {
			requests.Store(0)
			status = tt.status
			if s.expect(tt.exit, "", append(tt.args, urls...)...); int(requests.Load()) != 2-tt.exit/2 {
				s.Errorf("%s after %d: %d requests", tt.args[0], tt.status, requests.Load())
			}
			time.Sleep(10 * time.Second)
		}
	})
}

func TestRefusedChangeIsAConflictOnEveryServer(t *testing.T) {
	inURLSite(t, func(s *urlSite) {
		stop(s.T, s.nodes["n3"])
		time.Sleep(time.Minute)
		for _, tt := range []struct{ id, form, want string }{
			{"n1", "demote=n2", "n3"}, {"n2", "demote=n2", "n3"}, {"n2", "remove=n2", "n3"}, {"n2", "add=n4&address=n1:7000", "n1:7000"},
			{"n1", "demote=N2", `no member has the ID "N2"`}, {"n2", "demote=N2", `no member has the ID "N2"`},
			{"x", "demote=x", `"x" is the only voter`}, {"x", "remove=x", `"x" is the only voter`},
		} {
			w, r := httptest.NewRecorder(), httptest.NewRequest(http.MethodPost, "/raft/members", strings.NewReader(tt.form))
			r.Header.Set("Content-Type", formType)
			if s.handler(tt.id).ServeHTTP(w, r); w.Code != http.StatusConflict || !strings.Contains(w.Body.String(), tt.want) {
				s.Errorf("%s on %s: %d %s", tt.form, tt.id, w.Code, w.Body)
			}
		}
	})
}

func TestDemoteMovesTheLeadershipFirst(t *testing.T) {
	inURLSite(t, func(s *urlSite) {
		for _, server := range []string{"n2:7000", s.urlOf("n2")} {
			s.expect(0, "n1 is a non-voter", "demote", "n1", server)
			if _, leader := s.nodes["n2"].LeaderWithID(); leader == "" || leader == "n1" {
				s.Errorf("by %s, the leader is %q", server, leader)
			}
			s.expect(0, "", "add", "n1", "n1:7000", server)
			s.expect(0, "", "transfer", "n1", server)
			time.Sleep(time.Second)
		}
	})
}

func TestRecoveredClusterIsNotWellWhileServersAreMissing(t *testing.T) {
	inURLSite(t, func(s *urlSite) {
		status := append([]string{"status"}, urlSiteAddresses...)
		s.expect(0, "All is well", append(status, "removed:7000")...)
		for _, node := range s.nodes {
			stop(s.T, node)
		}
		must(s.T, raftnode.Recover(s.config("n1"), nil))
		for i, missing := range []string{"n2:7000 or n3:7000", "n3:7000", ""} {
			id := fmt.Sprint("n", i+1)
			if i > 0 {
				must(s.T, os.RemoveAll(filepath.Join(s.dir, id)))
			}
			s.start(id, urlSiteAddresses...)
			time.Sleep(time.Minute)
			s.expect(0, "All is well", "status", "n1:7000")
			if missing != "" {
				s.expect(1, "has no member at "+missing+".", status...)
				s.expect(1, "has no member at http://dead", "status", s.urlOf("n1"), "http://dead/raft/", s.urlOf(id))
			}
		}
		s.expect(0, "All is well", status...)
		if s.nodes["n1"].State() != raft.Leader {
			s.Error("the survivor does not lead")
		}
	})
}

func TestErrorsHaveNoPassword(t *testing.T) {
	for _, url := range []string{"http://ops:sesame@web/", "https://ops:sesame/it's@web:$PORT/", "ops:sesame@web/raft/"} {
		for _, args := range [][]string{{url}, {"status", url, "n1:7000"}, {"status", "n1:7000", url, "-json"}, {"backup", url}, {"add", "n1", url, url}} {
			synctest.Test(t, func(t *testing.T) {
				if _, output := newVirtualNetwork(t).raftctl(args...); strings.Contains(output, "sesame") {
					t.Errorf("%q: %s", args, output)
				}
			})
		}
	}
}

package main

import (
	"context"
	"fmt"
	"log"
	"log/slog"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/raftnode"
	"github.com/hashicorp/raft/raftstate"
	"github.com/hashicorp/raft/raftstate/statetest"
	"github.com/hashicorp/raft/testing/rafttest"
)

func TestCommands(t *testing.T) {
	statetest.Check(t, machine, "testdata", func(rng *rand.Rand, s State) any {
		lock := fmt.Sprint("lock", rng.IntN(5))
		lease, _ := s.Leases.Get(lock)
		token := lease.Token + uint64(rng.IntN(2))
		return []any{Acquire{lock, "ann", time.Second}, Renew{lock, token, time.Second}, Release{lock, token}}[rng.IntN(3)]
	})
}

// startCluster starts three servers on a network in memory. Call it in a bubble of virtual time.
func startCluster(t *testing.T) (replicas []*raftstate.Replica[State]) {
	var network rafttest.StreamNetwork
	names := []string{"a", "b", "c"}
	for _, name := range names {
		replica, err := machine.Open(raftnode.Config{
			Transport: network.Transport(name), Join: names, Logger: slog.New(slog.DiscardHandler),
			Store: raftnode.Store{Log: raft.NewInmemStore(), Snapshots: raft.NewInmemSnapshotStore()},
		})
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = replica.Node.Shutdown(context.Background()) })
		replicas = append(replicas, replica)
	}
	if _, err := replicas[0].Read(t.Context()); err != nil {
		t.Fatal(err)
	}
	return replicas
}

func TestRoutes(t *testing.T) {
	rafttest.Synctest(t, func(t *testing.T) {
		replicas, requests := startCluster(t), 0
		stopping, stop := context.WithCancel(t.Context())
		expect := func(method, target, key string, status int, body string) {
			t.Helper()
			requests++
			w, r := httptest.NewRecorder(), httptest.NewRequest(method, target, nil)
			r.Header.Set("Idempotency-Key", key)
			routes(stopping, replicas[requests%3], "secret").ServeHTTP(w, r)
			if w.Code != status || !strings.Contains(w.Body.String(), body) {
				t.Errorf("%s %s: got %d %q, want %d %q", method, target, w.Code, w.Body, status, body)
			}
		}
		expect("POST", "/locks/door?owner=ann&ttl=10s", "first", http.StatusOK, "ann")
		expect("POST", "/locks/door?owner=ann&ttl=10s", "first", http.StatusOK, "ann")
		expect("POST", "/locks/door?owner=bob&ttl=10s", "", http.StatusConflict, "held by ann")
		expect("POST", "/locks/door?ttl=1h", "", http.StatusBadRequest, "at most 1m")
		expect("DELETE", "/locks/door?token=1", "", http.StatusConflict, "does not hold")
		expect("GET", "/raft/backup", "", http.StatusForbidden, "LOCKS_ADMIN_TOKEN")

		s, _ := replicas[0].Read(t.Context())
		lease, _ := s.Leases.Get("door")
		time.Sleep(8 * time.Second)
		renewed := time.Now()
		expect("PUT", fmt.Sprint("/locks/door?ttl=10s&token=", lease.Token), "", http.StatusOK, "ann")
		expect("GET", fmt.Sprint("/locks/door?while=", lease.Token), "", http.StatusOK, `"Token":0`)
		if held := time.Since(renewed); held < 10*time.Second || held > 11*time.Second {
			t.Errorf("the lease has ended %v after its renewal for 10s", held)
		}

		began := time.Now()
		time.AfterFunc(time.Second, stop)
		expect("GET", "/locks/door?while=0", "", http.StatusOK, `"Token":0`)
		if waited := time.Since(began); waited > 2*time.Second {
			t.Errorf("a watch has held up the shutdown for %v", waited)
		}
	})
}

func TestOnlyTheLeaderReports(t *testing.T) {
	var output strings.Builder
	defer log.SetOutput(log.Writer())
	log.SetOutput(&output)
	rafttest.Synctest(t, func(t *testing.T) {
		ctx, cancel := context.WithCancel(t.Context())
		for _, replica := range startCluster(t) {
			go report(ctx, replica)
		}
		time.Sleep(25 * time.Second)
		cancel()
	})
	if reports := strings.Count(output.String(), "0 locks are held"); reports != 3 {
		t.Errorf("got %d reports in 25 seconds, want 3", reports)
	}
}

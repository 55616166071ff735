package main

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/raftgroups"
	"github.com/hashicorp/raft/testing/rafttest"
)

// A shard moves from its leader to a fourth host, and back, while a client writes to it. No write
// fails or is lost.
func TestMoveUnderLoad(t *testing.T) {
	rafttest.Synctest(t, func(t *testing.T) {
		network, founders := new(rafttest.StreamNetwork), []string{"a", "b", "c"}
		hosts, routes := map[string]*raftgroups.Host{}, map[string]http.Handler{}
		for _, id := range []string{"a", "b", "c", "d"} {
			host, err := raftgroups.Open(raftgroups.Config{
				ID: id, Dir: t.TempDir(), Stream: network.Listen(id), Logger: slog.New(slog.DiscardHandler),
			})
			if err != nil {
				t.Fatal(err)
			}
			defer host.Close(context.Background())
			hosts[id] = host
			if routes[id], err = (&service{host: host, hosts: founders}).start(); err != nil {
				t.Fatal(err)
			}
		}
		call := func(host, method, path, body string, want int) string {
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			defer cancel()
			w := httptest.NewRecorder()
			routes[host].ServeHTTP(w, httptest.NewRequestWithContext(ctx, method, path, strings.NewReader(body)))
			if w.Code != want {
				t.Errorf("%s %s at %s: %d %s", method, path, host, w.Code, w.Body)
			}
			return w.Body.String()
		}
		shard := shardOf("colour")
		call("a", "PUT", "/keys/colour", "blue", http.StatusOK)
		from := string(hosts["a"].Node(shard).Status().Leader.ID)
		stays := founders[(slices.Index(founders, from)+1)%3]

		moving, moved := context.WithCancel(t.Context())
		written := make(chan []string)
		go func() {
			var keys []string
			for i := 0; moving.Err() == nil; i++ {
				if key := fmt.Sprint("key", i); shardOf(key) == shard {
					call(stays, "PUT", "/keys/"+key, key, http.StatusOK)
					keys = append(keys, key)
					time.Sleep(100 * time.Millisecond)
				}
			}
			written <- keys
		}()
		for _, move := range [][2]string{{from, "d"}, {"d", from}} {
			call(move[1], "PUT", "/shards/"+shard, "", http.StatusOK)
			call(move[0], "DELETE", "/shards/"+shard, "", http.StatusOK)
			call(move[0], "GET", "/keys/colour", "", http.StatusServiceUnavailable)
			if got := call(move[1], "GET", "/keys/colour", "", http.StatusOK); got != "blue" || slices.Contains(hosts[move[0]].Groups(), shard) {
				t.Errorf("after the move %v the value is %q, and the old host has %v", move, got, hosts[move[0]].Groups())
			}
		}
		moved()
		keys := <-written
		for _, key := range keys {
			if got := call(from, "GET", "/keys/"+key, "", http.StatusOK); got != key {
				t.Errorf("%s is %q", key, got)
			}
		}
		if len(keys) < 10 {
			t.Errorf("only %d writes during the moves", len(keys))
		}

		// A host that was removed from a shard can join the shard again, even if the host still has
		// its old replica. When the PUT request returns, the leader lists the host as a voter.
		call("d", "PUT", "/shards/"+shard, "", http.StatusOK)
		if err := errors.Join(hosts["d"].Node(shard).Shutdown(t.Context()), hosts[stays].Node(shard).HaveServerRemoved(t.Context(), "d")); err != nil {
			t.Fatal(err)
		}
		time.Sleep(time.Minute) // wait until the leader stops trying to notify d of its removal
		if _, err := (&service{host: hosts["d"], hosts: founders}).start(); err != nil {
			t.Fatal(err)
		}
		call("d", "PUT", "/shards/"+shard, "", http.StatusOK)
		leader := hosts[string(hosts[stays].Node(shard).Status().Leader.ID)].Node(shard).Status()
		if !slices.ContainsFunc(leader.Members, func(m raft.Member) bool { return m.ID == "d" && m.Voter }) {
			t.Errorf("d is not a voter: the leader has the members %+v", leader.Members)
		}
		call("d", "PUT", "/shards/100", "", http.StatusServiceUnavailable)
	})
}

// A host that has lost its disk rejoins the shards of which it is a member, but not the shard from
// which it was removed. While the host reaches nobody, it founds nothing.
func TestRefill(t *testing.T) {
	rafttest.Synctest(t, func(t *testing.T) {
		network, founders := new(rafttest.StreamNetwork), []string{"a", "b", "c"}
		start := func(id string) *service {
			host, err := raftgroups.Open(raftgroups.Config{
				ID: id, Dir: t.TempDir(), Stream: network.Listen(id), Logger: slog.New(slog.DiscardHandler),
			})
			if err != nil {
				t.Fatal(err)
			}
			t.Cleanup(func() { host.Close(context.Background()) })
			s := &service{host: host, hosts: founders}
			if _, err := s.start(); err != nil {
				t.Fatal(err)
			}
			return s
		}
		ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
		defer cancel()
		a, _, c := start("a"), start("b"), start("c")
		time.Sleep(10 * time.Second) // wait until all three hosts are voters in all shards
		kept, left := shardOf("colour"), shardOf("shape")
		_, _, err := a.host.Node(kept).Propose(ctx, setCommand("colour", []byte("blue")))
		if err := errors.Join(err, a.host.Node(left).HaveServerRemoved(ctx, "c"), c.host.Close(ctx)); err != nil {
			t.Fatal(err)
		}
		time.Sleep(10 * time.Second) // wait until the other hosts have learned of the removal

		network.Isolate("c")
		c = start("c")
		if time.Sleep(10 * time.Second); len(c.host.Groups()) > 0 {
			t.Fatalf("a founder that reaches nobody has opened %d shards", len(c.host.Groups()))
		}
		network.Reconnect("c")
		<-c.started
		if groups := c.host.Groups(); len(groups) != shards-1 || slices.Contains(groups, left) {
			t.Fatalf("the host has the shards %v, want all but %s", groups, left)
		}
		if err := c.host.WaitJoined(ctx, kept); err != nil {
			t.Fatal(err)
		}
		r := httptest.NewRequestWithContext(ctx, "GET", "/keys/colour", nil)
		r.SetPathValue("key", "colour")
		if value, err := c.get(r); string(value) != "blue" || err != nil {
			t.Errorf("the refilled host returns %q with the error %v, want \"blue\"", value, err)
		}
	})
}

// A founder that is no member of any shard loses its disk. It sees that shards exist, and founds
// none.
func TestFormerFounderFoundsNothing(t *testing.T) {
	rafttest.Synctest(t, func(t *testing.T) {
		var network rafttest.StreamNetwork
		hosts := map[string]*raftgroups.Host{}
		for _, id := range []string{"a", "b"} {
			host, err := raftgroups.Open(raftgroups.Config{ID: id, Dir: t.TempDir(), Stream: network.Listen(id), Logger: slog.New(slog.DiscardHandler)})
			if err != nil {
				t.Fatal(err)
			}
			defer host.Close(context.Background())
			hosts[id] = host
		}
		a, b := &service{host: hosts["a"]}, &service{host: hosts["b"], hosts: []string{"a", "b"}}
		if err := a.open(a.host.Open, "17", []string{"a"}); err != nil {
			t.Fatal(err)
		}
		if _, err := a.host.Node("17").ReadIndex(t.Context()); err != nil {
			t.Fatal(err)
		}
		if _, err := b.start(); err != nil {
			t.Fatal(err)
		}
		if <-b.started; len(b.host.Groups()) > 0 {
			t.Errorf("the host has opened %d shards", len(b.host.Groups()))
		}
	})
}

func TestValueIsNoPage(t *testing.T) {
	w := httptest.NewRecorder()
	handler(func(*http.Request) ([]byte, error) { return []byte("<script></script>"), nil }).ServeHTTP(w, httptest.NewRequest("GET", "/keys/a", nil))
	if kind := w.Header().Get("Content-Type"); kind != "application/octet-stream" {
		t.Errorf("the value is served as %s", kind)
	}
}

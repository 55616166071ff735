package main

import (
	"context"
	"log/slog"
	"net"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/hashicorp/raft"
)

func TestNameWithALoopbackAddress(t *testing.T) {
	lookup := func(ctx context.Context, _, host string) ([]net.IP, error) {
		if ip, ok := map[string]string{"localhost": "127.0.0.1", "own": "127.0.1.1", "far": "192.0.2.2"}[host]; ok {
			return []net.IP{net.ParseIP(ip)}, nil
		}
		<-ctx.Done()
		return nil, ctx.Err()
	}
	for _, tt := range []struct {
		self, other            string
		hasState, warns, exits bool
	}{
		{self: "own", other: "far", exits: true},
		{self: "own", other: "far", hasState: true, warns: true},
		{self: "own", other: "unanswered", warns: true},
		{self: "own", other: "localhost"},
		{self: "localhost", other: "far"},
		{self: "far", other: "unanswered"},
	} {
		synctest.Test(t, func(t *testing.T) {
			conf := config{raftAddr: tt.self + ":1", raftAdvertise: tt.self + ":1", join: []string{tt.self + ":1", tt.other + ":2"}}
			store, err := openStore(t.TempDir(), "wal")
			if err != nil {
				t.Fatal(err)
			}
			defer store.Close()
			if tt.hasState {
				if err := store.StoreLog(&raft.Log{Index: 1, Term: 1}); err != nil {
					t.Fatal(err)
				}
			}
			var logged strings.Builder
			err = checkReachable(t.Context(), &conf, store, lookup, slog.New(slog.NewTextHandler(&logged, nil)))
			if (err != nil) != tt.exits || (logged.Len() > 0) != tt.warns {
				t.Errorf("%+v: the error is %v, and the log has %q", tt, err, &logged)
			}
		})
	}
}

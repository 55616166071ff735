package main

import (
	"context"
	"fmt"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/raft/internal/testkit/need"
	"github.com/hashicorp/raft/internal/testkit/race"
	"github.com/hashicorp/raft/testing/suites/internal/program"
)

// TestClusters injects every fault once into clusters of three and of five nodes.
func TestClusters(t *testing.T) {
	if testing.Short() {
		t.Skip("starts processes")
	}
	if small, err := newTmpfs(t.TempDir()); err != nil {
		need.FailIfRequired(t, need.Mount, err) // the clusters would run without a full disk
	} else {
		small.close()
	}
	binary := filepath.Join(t.TempDir(), "kv")
	if _, err := program.Build(t.Context(), defaultKV, binary, race.Enabled); err != nil {
		t.Fatal(err)
	}
	for _, nodes := range []int{3, 5} {
		t.Run(fmt.Sprint(nodes), func(t *testing.T) {
			t.Parallel()
			ctx, cancel := context.WithTimeout(t.Context(), 8*time.Minute)
			defer cancel()
			o := options{binary: binary, nodes: nodes, faults: regexp.MustCompile(""),
				seed: uint64(nodes), clients: 2 * nodes, out: t.Output()}
			if err := run(ctx, o); err != nil {
				t.Fatal(err)
			}
		})
	}
}

// TestSiege runs every attack once, many of them at the same time.
func TestSiege(t *testing.T) {
	if testing.Short() {
		t.Skip("starts processes")
	}
	binary := filepath.Join(t.TempDir(), "kv")
	const race = false // with the race detector, nodes take too long to process an attack's traffic
	if _, err := program.Build(t.Context(), defaultKV, binary, race); err != nil {
		t.Fatal(err)
	}
	for _, f := range []front{
		{name: "without TLS", attacks: attacksInGroups()},
		{name: "with TLS", tls: true, attacks: append(attacksInGroups(), lies()...)},
	} {
		t.Run(f.name, func(t *testing.T) {
			t.Parallel()
			ctx, cancel := context.WithTimeout(t.Context(), 8*time.Minute)
			defer cancel()
			o := options{binary: binary, nodes: 3, fronts: []front{f}, faults: regexp.MustCompile(""),
				seed: 1, clients: 6, out: t.Output()}
			if err := run(ctx, o); err != nil {
				t.Fatal(err)
			}
		})
	}
}

// A run fails if a fault had no effect, or if nothing was checked.
func TestExercised(t *testing.T) {
	full := func() *session {
		s := newSession(&cluster{}, options{faults: regexp.MustCompile("")}, "")
		for _, f := range s.faults {
			s.felt[f.name] = 1
		}
		s.judged = 1
		s.clients.record(did(put, "a", 0, 1, 3), did(remove, "", 0, 1, 3), did(get, "a", 0, 1, 3), did(look, "a", 0, 1, 3))
		return s
	}
	for _, tt := range []struct {
		name  string
		spoil func(*session)
		want  string
	}{
		{"a full run", func(*session) {}, ""},
		{"a fault that was not felt", func(s *session) { delete(s.felt, "kill leader") }, `fault "kill leader" did not happen`},
		{"no faults", func(s *session) { s.faults = nil }, "no fault"},
		{"nothing checked", func(s *session) { s.judged = 0 }, "no key was checked"},
		{"no reads", func(s *session) { s.clients.history = s.clients.history[:2] }, "no get was done"},
	} {
		s := full()
		tt.spoil(s)
		err := s.exercised()
		if (err == nil) != (tt.want == "") || err != nil && !strings.Contains(err.Error(), tt.want) {
			t.Errorf("%s: %v, want %q", tt.name, err, tt.want)
		}
	}
}

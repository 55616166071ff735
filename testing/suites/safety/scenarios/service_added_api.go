//go:build extensions

package main

import (
	"context"
	"errors"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/raftadmin"
	"github.com/hashicorp/raft/raftgroups"
	"github.com/hashicorp/raft/raftnode"
	"github.com/hashicorp/raft/testing/suites/safety/scenarios/adapter"
)

// This file starts a service with API that hashicorp/raft lacks.

func (s *service) openWithAddedAPI() error {
	open := s.openNode
	if s.traits.Has("host") {
		open = s.openHost
	}
	node, err := open()
	if err != nil {
		return err
	}
	s.Raft, s.Node = node.Raft, adapter.Node{Raft: node.Raft}
	s.propose = func(command []byte) error {
		return withTimeout(clientTimeout, func(ctx context.Context) error {
			_, _, err := s.Propose(ctx, command)
			return err
		})
	}
	s.verify = func() error {
		return withTimeout(clientTimeout, func(ctx context.Context) error {
			_, err := s.ReadIndex(ctx)
			return err
		})
	}
	return nil
}

func withTimeout(limit time.Duration, call func(context.Context) error) error {
	ctx, cancel := context.WithTimeout(context.Background(), limit)
	defer cancel()
	return call(ctx)
}

// joinList returns the list of the server's bootstrap, or else the members.
func (s *service) joinList() (addresses []string) {
	list := s.bootstrap
	if !slices.Contains(list, raft.Server{ID: s.id, Address: s.addr}) {
		list = s.peers
	}
	for _, member := range list {
		addresses = append(addresses, string(member.Address))
	}
	return addresses
}

func (s *service) openNode() (*raftnode.Node, error) {
	if _, err := s.prepare(); err != nil {
		return nil, err
	}
	s.conf.LeaseReads = s.traits.Has("leases")
	config := raftnode.Config{
		ID: string(s.id), Transport: s.transport, Raft: s.conf,
		Store: raftnode.Store{Log: s.logs, Stable: s.disk.stable, Snapshots: s.snaps},
	}
	if join := s.joinList(); len(join) > 1 {
		config.Join = join
	}
	node, err := raftnode.Open(config, s.fsm)
	s.shutdown = func() error { return withTimeout(time.Second, node.Shutdown) }
	return node, err
}

// openHost runs one group on a host. The host writes its own files, so it can't crash: the end of
// the process cuts it off, and then closes it.
func (s *service) openHost() (*raftnode.Node, error) {
	logger := slog.New(slog.DiscardHandler)
	if s.stage.log != io.Discard {
		logger = slog.New(slog.NewTextHandler(s.stage.log, nil)).With("host", s.id)
	}
	silence := time.Second
	if s.traits.Has("narrow") { // a link must carry 64 KiB within this time
		silence *= 2
	}
	h, err := raftgroups.Open(raftgroups.Config{
		ID: string(s.id), Dir: s.dir, Stream: s.port, Logger: logger, Silence: silence,
		Tune: func(_ string, conf *raft.Config) {
			s.tune(conf)
			conf.LeaseReads = s.traits.Has("leases")
		},
	})
	if err != nil {
		return nil, err
	}
	s.holdsFiles.Store(true)
	stopping := make(chan struct{}, 1)
	s.shutdown = func() error {
		stopping <- struct{}{}
		<-h.Done()
		return nil
	}
	go func() {
		defer s.holdsFiles.Store(false)
		select {
		case <-stopping:
		case <-s.port.closed:
		}
		_ = withTimeout(time.Second, h.Close) // a dead process has an FSM that hangs
	}()
	if s.bootstrap == nil && len(h.Groups()) == 0 && len(s.peers) > 1 {
		return h.Join("group", s.fsm, s.joinList()...)
	}
	return h.Open("group", s.fsm, s.joinList()...)
}

// checkReady asks the server what an orchestrator asks.
func (s *service) checkReady() error {
	answer := httptest.NewRecorder()
	(&raftadmin.Handler{Raft: s.Raft}).ServeHTTP(answer, httptest.NewRequest(http.MethodGet, "/ready", nil))
	if answer.Code != http.StatusOK {
		return errors.New(strings.TrimSpace(answer.Body.String()))
	}
	return nil
}

func matchesNoEffect(err error) bool { return errors.Is(err, raft.ErrNoEffect) }

package main

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/http"
	"sync"
	"time"

	"github.com/hashicorp/raft/internal/testkit/child"
)

// This file has the attacks on the nodes' HTTP port. A weakness there is in the example
// service rather than the library, but users copy that example.

// joinNobody asks the leader to add fake servers. Each fake is an HTTP server that answers the
// example service's check of a joining server, but does not speak Raft.
func (s *stranger) joinNobody(ctx context.Context) error {
	now, err := s.scene(ctx)
	if err != nil {
		return err
	}
	errs := make(chan error)
	const nobodies = 3
	for i := range nobodies {
		go func() { errs <- s.joinAs(ctx, now.lead, fmt.Sprint("nobody", i+1)) }()
	}
	for range nobodies {
		err = errors.Join(err, <-errs)
	}
	return err
}

// joinTimeout is longer than a node takes to check a server that wants to join.
const joinTimeout = 5 * time.Second

func (s *stranger) joinAs(ctx context.Context, lead *node, id string) error {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return err
	}
	addr := l.Addr().String()
	member, err := json.Marshal(map[string]string{"id": id, "raft_addr": addr, "http_addr": addr})
	if err != nil {
		return err
	}
	server := http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { _, _ = w.Write(member) })}
	var group sync.WaitGroup
	group.Go(func() { _ = server.Serve(l) })
	defer group.Wait()
	defer server.Close()
	dial := func(_ context.Context, _, addr string) (net.Conn, error) { return s.dial(ctx, lead, addr) }
	client := http.Client{Timeout: joinTimeout, Transport: &http.Transport{DialContext: dial, DisableKeepAlives: true}}
	if resp, err := client.Post("http://"+lead.http+"/cluster/join", "application/json", bytes.NewReader(member)); err == nil {
		s.did.answers.Add(1) // any answer is acceptable
		resp.Body.Close()
	}
	return nil
}

// announceUploads opens some connections that announce a large value, and never send it.
func (s *stranger) announceUploads(ctx context.Context) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	const request = "PUT /kv/stranger HTTP/1.1\r\nHost: x\r\nContent-Length: 8388608\r\n\r\n"
	for range 4 {
		for _, n := range s.c.nodes {
			if conn, err := s.dial(ctx, n, n.http); err == nil {
				_, _ = (&line{Conn: conn, did: s.did}).Write([]byte(request))
			}
		}
	}
	child.Sleep(ctx, holdTime)
	return nil
}

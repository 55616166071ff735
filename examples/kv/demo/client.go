package main

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"sync/atomic"
	"time"
)

const (
	attemptTimeout = 15 * time.Second
	firstPause     = 20 * time.Millisecond
	longestPause   = 500 * time.Millisecond
)

// A client sends requests to the cluster through any of its nodes. It retries a request at the next
// node if there is no leader, which is safe for a PUT because PUT is idempotent. A client is safe
// for concurrent use.
type client struct {
	http    http.Client
	addrs   []string
	failed  atomic.Pointer[string] // the address at which a request failed last; nil for none
	retries atomic.Int64           // the number of retried requests
	unknown atomic.Int64           // the number of retried writes whose earlier outcome was unknown
}

func newClient(addrs []string, connections int) *client {
	return &client{
		addrs: addrs,
		http:  http.Client{Transport: &http.Transport{MaxIdleConnsPerHost: connections}},
	}
}

// errWrong marks a response that a retry would not change.
var errWrong = errors.New("unexpected answer")

// put writes a value, and returns nil if the write was acknowledged. The attempts begin at the node
// with the index given by the argument first.
func (c *client) put(ctx context.Context, first int, key string, value []byte) error {
	_, err := c.retry(ctx, first, func(ctx context.Context, addr string) ([]byte, error) {
		return c.do(ctx, http.MethodPut, keyURL(addr, key, ""), value)
	})
	return err
}

// get reads a value linearizably.
func (c *client) get(ctx context.Context, first int, key string) ([]byte, error) {
	return c.retry(ctx, first, func(ctx context.Context, addr string) ([]byte, error) {
		return c.do(ctx, http.MethodGet, keyURL(addr, key, ""), nil)
	})
}

// getStale reads a value from one node's own state.
func (c *client) getStale(ctx context.Context, addr, key string) ([]byte, error) {
	return c.do(ctx, http.MethodGet, keyURL(addr, key, "consistency=stale"), nil)
}

func keyURL(addr, key, query string) string {
	u := url.URL{Scheme: "http", Host: addr, Path: "/kv/" + key, RawQuery: query}
	return u.String()
}

// retry tries the nodes in turn, but does not begin with the one that failed last. It stops when a
// request succeeds, when a request fails with an error that a retry would not change, or when ctx
// ends.
func (c *client) retry(ctx context.Context, first int, try func(context.Context, string) ([]byte, error)) ([]byte, error) {
	if c.failed.Load() == &c.addrs[first%len(c.addrs)] {
		first++
	}
	for i, pause := first, firstPause; ; i, pause = i+1, min(2*pause, longestPause) {
		addr := &c.addrs[i%len(c.addrs)]
		b, err := try(ctx, *addr)
		if err == nil || errors.Is(err, errWrong) {
			return b, err
		}
		c.failed.Store(addr)
		select {
		case <-time.After(pause):
		case <-ctx.Done():
			return nil, err
		}
		c.retries.Add(1)
	}
}

// do sends one request and returns the body of the response.
func (c *client) do(ctx context.Context, method, url string, body []byte) ([]byte, error) {
	ctx, cancel := context.WithTimeout(ctx, attemptTimeout)
	defer cancel()
	req, err := http.NewRequestWithContext(ctx, method, url, bytes.NewReader(body))
	if err != nil {
		return nil, fmt.Errorf("%w: %w", errWrong, err)
	}
	resp, err := c.http.Do(req)
	if err != nil {
		return nil, err
	}
	defer resp.Body.Close()
	text, err := io.ReadAll(resp.Body)
	switch {
	case err != nil:
		return nil, err
	case resp.StatusCode < 300:
		return text, nil
	case resp.StatusCode == http.StatusServiceUnavailable:
		c.countUnknown(text)
		return nil, fmt.Errorf("%s %s: %s", method, url, bytes.TrimSpace(text))
	}
	return nil, fmt.Errorf("%w: %s %s: %s %s", errWrong, method, url, resp.Status, bytes.TrimSpace(text))
}

func (c *client) countUnknown(answer []byte) {
	var p struct {
		Outcome string `json:"outcome"`
	}
	if json.Unmarshal(answer, &p) == nil && p.Outcome == "unknown" {
		c.unknown.Add(1)
	}
}

// nodeStatus is the part of GET /status that the demo looks at.
type nodeStatus struct {
	ID                 string `json:"id"`
	State              string `json:"state"`
	Term               uint64 `json:"term"`
	LastIndex          uint64 `json:"last_index"`
	CommitIndex        uint64 `json:"commit_index"`
	AppliedIndex       uint64 `json:"applied_index"`
	SnapshotIndex      uint64 `json:"snapshot_index"`
	SnapshotsInstalled int    `json:"snapshots_installed"`
	Keys               int    `json:"keys"`
	Bytes              int64  `json:"bytes"`
	Members            []struct {
		Suffrage string `json:"suffrage"`
	} `json:"members"`
	nodeHash
}

// voters returns the number of members that are voters.
func (s nodeStatus) voters() (n int) {
	for _, m := range s.Members {
		if m.Suffrage == "Voter" {
			n++
		}
	}
	return n
}

// nodeHash is the answer of GET /hash.
type nodeHash struct {
	Index uint64 `json:"hash_index"`
	Hash  string `json:"hash"`
}

func (c *client) status(ctx context.Context, addr string) (st nodeStatus, err error) {
	return st, c.getJSON(ctx, "http://"+addr+"/status", &st)
}

// hash returns the state hash of the node at addr, after that node has applied the log up to index.
func (c *client) hash(ctx context.Context, addr string, index uint64) (h nodeHash, err error) {
	return h, c.getJSON(ctx, fmt.Sprintf("http://%s/hash?at_least=%d", addr, index), &h)
}

func (c *client) getJSON(ctx context.Context, url string, v any) error {
	b, err := c.do(ctx, http.MethodGet, url, nil)
	if err != nil {
		return err
	}
	return json.Unmarshal(b, v)
}

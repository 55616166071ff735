// Package client is a Go client of the example service "locks". It needs only the standard library,
// and is meant to be copied.
//
//	c := &client.Client{Servers: []string{"http://127.0.0.1:8001", "http://127.0.0.1:8002", "http://127.0.0.1:8003"}}
//	err := c.WithLock(ctx, "service/web/leader", func(ctx context.Context, token uint64) error {
//		return lead(ctx, token)
//	})
package client

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"
	"sync/atomic"
	"time"
)

// retryPause is the time between a failed request and the next.
const retryPause = 50 * time.Millisecond

// A Client talks to the server that has answered last, and goes on to the next if that one fails or
// is silent. It is safe for concurrent use.
type Client struct {
	Servers []string     // The URLs of the servers.
	Owner   string       // The name that others see as the holder of a lock.
	HTTP    *http.Client // The default is http.DefaultClient. It must have no Timeout.

	// TTL is the time after which a silent holder loses its lock. A server has a sixth of it to
	// answer. It may be from a second to a minute, and the default is ten seconds.
	TTL time.Duration

	preferred atomic.Int64 // The index of the server that has answered last.
}

func (c *Client) ttl() time.Duration { return cmp.Or(c.TTL, 10*time.Second) }

// A refusal is a failure that no repetition would change.
type refusal struct{ error }

func (r refusal) Unwrap() error { return r.error }

// failOver calls try for one server after another, until it succeeds or is refused, or ctx ends.
func (c *Client) failOver(ctx context.Context, try func(server string) error) error {
	if len(c.Servers) == 0 {
		return errors.New("locks: the client has no Servers")
	}
	for i := int(c.preferred.Load()); ; i = (i + 1) % len(c.Servers) {
		err := try(c.Servers[i])
		if err == nil || errors.As(err, new(refusal)) {
			c.preferred.Store(int64(i))
			return err
		}
		if !sleep(ctx, retryPause) {
			return fmt.Errorf("locks: %w; the last attempt has ended with: %v", context.Cause(ctx), err)
		}
	}
}

// call repeats a request until it has an outcome, and gives each server the time patience. It
// returns when it sent the request that has succeeded.
func (c *Client) call(ctx context.Context, patience time.Duration, method, path string, result any) (sent time.Time, err error) {
	err = c.failOver(ctx, func(server string) error {
		ctx, cancel := context.WithTimeout(ctx, patience)
		defer cancel()
		sent = time.Now()
		body, err := c.send(ctx, method, server, path)
		if err != nil {
			return err
		}
		defer body.Close()
		return json.NewDecoder(body).Decode(result)
	})
	return sent, err
}

// send sends one request, and returns the body of the answer if that is a success.
func (c *Client) send(ctx context.Context, method, server, path string) (io.ReadCloser, error) {
	request, err := http.NewRequestWithContext(ctx, method, strings.TrimSuffix(server, "/")+path, nil)
	if err != nil || request.URL.Host == "" {
		return nil, refusal{fmt.Errorf("locks: the server %q needs a URL such as http://127.0.0.1:8001", server)}
	}
	response, err := cmp.Or(c.HTTP, http.DefaultClient).Do(request)
	if err != nil {
		return nil, err
	}
	if response.StatusCode == http.StatusOK {
		return response.Body, nil
	}
	defer response.Body.Close()
	text, _ := io.ReadAll(io.LimitReader(response.Body, 1<<10)) // The status says enough.
	err = fmt.Errorf("locks: %s answers %s: %s", server, response.Status, strings.TrimSpace(string(text)))
	if response.StatusCode < http.StatusInternalServerError {
		return nil, refusal{err}
	}
	return nil, err
}

// sleep waits for a time, and returns false if ctx ends first.
func sleep(ctx context.Context, d time.Duration) bool {
	select {
	case <-time.After(d):
	case <-ctx.Done():
	}
	return ctx.Err() == nil
}

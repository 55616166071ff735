package client

import (
	"context"
	"encoding/json"
	"errors"
	"io"
	"iter"
	"net/url"
	"time"
)

// maxSilence is twice the time between the empty lines of a watch.
const maxSilence = 10 * time.Second

// A Key is a row of [Client.WatchKeys].
type Key struct{ Value string }

// A Lock is a row of [Client.WatchLocks].
type Lock struct {
	Owner string
	Token uint64
}

// WatchKeys yields all keys with a prefix, at once and after their changes. The map is valid until
// the next one, and must not be changed. If the server fails, is cut off or falls silent, the watch
// starts over on another, and never goes back in time. It yields an error only as its end: when ctx
// has ended, or the request is refused.
func (c *Client) WatchKeys(ctx context.Context, prefix string) iter.Seq2[map[string]Key, error] {
	return c.watch[Key](ctx, "/watch/keys/"+url.PathEscape(prefix))
}

// WatchLocks is like [Client.WatchKeys], for the locks that are held.
func (c *Client) WatchLocks(ctx context.Context, prefix string) iter.Seq2[map[string]Lock, error] {
	return c.watch[Lock](ctx, "/watch/locks/"+url.PathEscape(prefix))
}

func (c *Client) watch[V any](ctx context.Context, path string) iter.Seq2[map[string]V, error] {
	return func(yield func(map[string]V, error) bool) {
		if err := c.failOver(ctx, func(server string) error { return c.follow(ctx, server, path, yield) }); err != nil {
			yield(nil, err)
		}
	}
}

// follow watches one server, from an empty view on. It returns nil once yield has returned false.
func (c *Client) follow[V any](ctx context.Context, server, path string, yield func(map[string]V, error) bool) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	silence := time.AfterFunc(maxSilence, func() { cancel(errors.New("the server is silent")) })
	defer silence.Stop()
	body, err := c.send(ctx, "GET", server, path)
	if err != nil {
		return err
	}
	defer body.Close()
	for lines, view := json.NewDecoder(timedReader{body, silence}), map[string]V{}; ; {
		var update struct {
			Changes map[string]*V
			Error   string
		}
		if err := lines.Decode(&update); err != nil {
			return err
		}
		if update.Error != "" {
			return errors.New(update.Error)
		}
		for name, row := range update.Changes {
			if delete(view, name); row != nil {
				view[name] = *row
			}
		}
		if !yield(view, nil) {
			return nil
		}
	}
}

// A timedReader runs a timer during each read, so neither a long line nor a slow caller counts as
// silence.
type timedReader struct {
	io.Reader
	silence *time.Timer
}

func (r timedReader) Read(p []byte) (int, error) {
	r.silence.Reset(maxSilence)
	defer r.silence.Stop()
	return r.Reader.Read(p)
}

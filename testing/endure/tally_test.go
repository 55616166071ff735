package endure_test

import (
	"context"
	"fmt"
	"log/slog"
	"net"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/testkit/simnet"
)

// This file counts a server's dials and log lines.

// tally counts events by a key.
type tally struct {
	mu     sync.Mutex
	counts map[string]int
}

func (t *tally) add(key string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.counts == nil {
		t.counts = map[string]int{}
	}
	t.counts[key]++
}

// take returns the counts since its last call.
func (t *tally) take() (counts map[string]int) {
	t.mu.Lock()
	defer t.mu.Unlock()
	counts, t.counts = t.counts, nil
	return counts
}

// countingPort counts the dials to each address.
type countingPort struct {
	*simnet.Port
	dials *tally
}

func (p countingPort) Dial(to raft.ServerAddress, timeout time.Duration) (net.Conn, error) {
	p.dials.add(string(to))
	return p.Port.Dial(to, timeout)
}

// countingHandler counts the lines with each message, at the level that the manual advises.
type countingHandler struct {
	server string
	lines  *tally
	attrs  []slog.Attr
}

func (h countingHandler) Enabled(_ context.Context, level slog.Level) bool {
	return level >= slog.LevelInfo
}
func (h countingHandler) WithGroup(string) slog.Handler { return h }

func (h countingHandler) WithAttrs(attrs []slog.Attr) slog.Handler {
	return countingHandler{h.server, h.lines, slices.Concat(h.attrs, attrs)}
}

func (h countingHandler) Handle(_ context.Context, line slog.Record) error {
	if h.lines.add(line.Message); *verbose {
		fmt.Println(line.Time.UTC().Format("15:04:05.000"), h.server, line.Level, line.Message, slices.AppendSeq(slices.Clone(h.attrs), line.Attrs))
	}
	return nil
}

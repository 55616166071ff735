package raftgroups

import (
	"context"
	"log/slog"
	"strings"
	"sync"

	"github.com/hashicorp/raft/internal/phrase"
)

// maxRepeats is how many times the groups of a host may log the same message in one
// housekeepingInterval. Further repeats are suppressed, because thousands of groups log the same
// message when a machine dies.
const maxRepeats = 5

// repeatLimiter counts identical log messages across all groups, so that frequent ones can be
// suppressed.
type repeatLimiter struct {
	mu     sync.Mutex
	counts map[message]int
}

// message identifies the log messages that count as repeats of each other.
type message struct {
	level slog.Level
	text  string
}

// admit counts a log message, and returns false if it has been repeated too often to be logged.
func (l *repeatLimiter) admit(m message) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.counts == nil {
		l.counts = map[message]int{}
	}
	l.counts[m]++
	return l.counts[m] <= maxRepeats
}

// report logs how many repeats of each log message were suppressed, and resets the counts.
func (l *repeatLimiter) report(logger *slog.Logger) {
	l.mu.Lock()
	counts := l.counts
	l.counts = nil
	l.mu.Unlock()
	for m, n := range counts {
		if n > maxRepeats {
			logger.Log(context.Background(), m.level, m.text, "more-times", n-maxRepeats)
		}
	}
}

// limitedHandler is a slog.Handler that suppresses messages that the host's groups repeat too
// often. It leaves nothing out if debug messages are enabled.
type limitedHandler struct {
	slog.Handler
	limiter *repeatLimiter
}

func (h limitedHandler) Handle(ctx context.Context, r slog.Record) error {
	if r.Level > slog.LevelInfo && isRoutine(r) {
		r.Level = slog.LevelInfo
		if !h.Enabled(ctx, r.Level) {
			return nil
		}
	}
	if !h.Enabled(ctx, slog.LevelDebug) && !h.limiter.admit(message{r.Level, r.Message}) {
		return nil
	}
	return h.Handler.Handle(ctx, r)
}

func (h limitedHandler) WithAttrs(attrs []slog.Attr) slog.Handler {
	return limitedHandler{h.Handler.WithAttrs(attrs), h.limiter}
}

func (h limitedHandler) WithGroup(name string) slog.Handler {
	return limitedHandler{h.Handler.WithGroup(name), h.limiter}
}

// isRoutine reports whether a node's warning is normal while a group is being created or joined. A
// single server logs such messages as warnings, as hashicorp/raft does, but a host creates and
// joins groups all the time.
func isRoutine(r slog.Record) bool {
	attr := func(key string) (value string) {
		r.Attrs(func(a slog.Attr) bool {
			if a.Key == key {
				value = a.Value.String()
			}
			return a.Key != key
		})
		return value
	}
	switch r.Message {
	case "heartbeat timeout reached, starting election":
		return attr("last-leader-id") == "" // no leader was lost
	case "failed to get previous log":
		return attr("last-index") == "0"
	case "appendEntries rejected, sending older logs":
		return attr("last-of-peer") == "0"
	case "failed to appendEntries to", "failed to heartbeat to":
		// The request reached the peer before the peer learned that it had been admitted to the
		// group.
		return strings.HasSuffix(attr("error"), phrase.NotAdmitted)
	}
	isRefusal := strings.HasPrefix(r.Message, "rejecting ") && strings.Contains(r.Message, "vote request")
	// The candidate has already won the election.
	return isRefusal && attr("leader-id") != "" && attr("leader-id") == attr("candidate-id")
}

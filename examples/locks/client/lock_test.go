package client

import (
	"context"
	"testing"
	"testing/synctest"
	"time"
)

// The tests with servers are in the directory above.

// A process wakes up from a pause, and its holder runs before any timer has.
func TestHoldEndsWithoutItsTimer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for name, hasEnded := range map[string]func(context.Context) bool{
			"Err": func(ctx context.Context) bool { return ctx.Err() != nil },
			"Done": func(ctx context.Context) bool {
				select {
				case <-ctx.Done():
					return true
				default:
					return false
				}
			},
		} {
			h := newHold(t.Context(), time.Minute)
			if h.extend(time.Now()); hasEnded(h) {
				t.Errorf("%s shows an end at once", name)
			}
			if time.Sleep(time.Minute); !hasEnded(h) || context.Cause(h) != ErrLost {
				t.Errorf("%s shows no end, or the cause is %v", name, context.Cause(h))
			}
			if h.extend(time.Now()); !hasEnded(h) {
				t.Errorf("%s shows that a renewal has undone the end", name)
			}
		}
	})
}

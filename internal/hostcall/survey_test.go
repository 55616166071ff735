package hostcall

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
)

// A host has a short time for its first page, and may take long for all of them.
func TestTimedPages(t *testing.T) {
	const pages = 20
	for name, tt := range map[string]struct {
		first, later time.Duration
		step         byte // by how much a page's name exceeds that of the one before
		wantPages    int
		wantTook     time.Duration
	}{
		"a slow line":         {0, 5 * time.Second, 1, pages, (pages - 1) * 5 * time.Second},
		"a silent host":       {time.Hour, 0, 1, 0, time.Second},
		"a host falls silent": {0, time.Hour, 1, 0, laterPageTimeout},
		"a page is repeated":  {0, time.Second, 0, 0, time.Second},
	} {
		synctest.Test(t, func(t *testing.T) {
			call := func(ctx context.Context, _ raft.ServerAddress, req Request) (Page, error) {
				delay, group := tt.first, byte(1)
				if len(req.After) > 0 {
					delay, group = tt.later, req.After[0]+tt.step
				}
				select {
				case <-time.After(delay):
					return Page{Replicas: []Replica{{Group: []byte{group}}}, HasMore: group < pages}, nil
				case <-ctx.Done():
					return Page{}, ctx.Err()
				}
			}
			began := time.Now()
			a := Ask(t.Context(), Timed(call, time.Second, context.WithTimeout), "a")
			if took := time.Since(began); len(a.Replicas) != tt.wantPages || took != tt.wantTook {
				t.Errorf("%s: %d pages have arrived in %v, with the error %v", name, len(a.Replicas), took, a.Err)
			}
		})
	}
}

package raftadmin

import (
	"context"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/hostcall"
	"github.com/hashicorp/raft/internal/testkit/need"
)

func aboutClocks(advice []string) []string {
	return slices.DeleteFunc(slices.Clone(advice), func(line string) bool { return !strings.HasPrefix(line, "The clock") })
}

func TestClocks(t *testing.T) {
	const none = -1 // the server reports no clock
	for _, tt := range []struct {
		about         string
		seconds       []time.Duration // how far each clock is ahead of the local one
		before, after time.Duration   // the delays of the request to n1, and of its answer
		want          []string
	}{
		{about: "small skew", seconds: []time.Duration{0, 1, 2}},
		{about: "wrong local clock", seconds: []time.Duration{900, 900, 900}},
		{about: "slow request", seconds: []time.Duration{0, 0, 0}, before: time.Minute},
		{about: "slow answer", seconds: []time.Duration{0, 0, 0}, after: time.Minute},
		{about: "a missing clock", seconds: []time.Duration{none, 0, 0}},
		{about: "ahead", seconds: []time.Duration{0, 10, 0}, want: []string{"n2 is 10 s ahead"}},
		{about: "as wrong as the local clock", seconds: []time.Duration{0, 3600, 3600}, want: []string{"n1 is 1 h behind"}},
		{about: "two of five", seconds: []time.Duration{-20, 0, 0, 0, 30}, want: []string{"n1 is 20 s behind", "n5 is 30 s ahead"}},
		{about: "two clocks", seconds: []time.Duration{10, 0, none}, want: []string{"n1 and n2 differ by 10 s"}},
		{about: "all differ", seconds: []time.Duration{20, 10, 0}, want: []string{"n1 and n3 differ by 20 s"}},
	} {
		synctest.Test(t, func(t *testing.T) {
			c := healthy(len(tt.seconds))
			r := collect(t.Context(), c[0].status.Members, func(m raft.Member) (raft.Status, error) {
				i := m.ID[1] - '1'
				if i == 0 {
					time.Sleep(tt.before)
					defer time.Sleep(tt.after)
				}
				status := *c[i].status
				if tt.seconds[i] != none {
					status.Clock = time.Now().Add(tt.seconds[i] * time.Second).UTC()
				}
				return status, nil
			})
			if got := aboutClocks(r.Advice); !slices.EqualFunc(got, tt.want, strings.Contains) {
				t.Errorf("%s: the advice is %q, want %q", tt.about, got, tt.want)
			}
			if err := r.checkMayRestart("n2"); err != nil || r.ExitStatus() != 0 {
				t.Errorf("%s: the exit status is %d, and the check of a restart returns %v", tt.about, r.ExitStatus(), err)
			}
		})
	}
}

func TestClockOfAHostIsNamedOnce(t *testing.T) {
	need.Slow(t)
	t.Parallel()
	s := newHostSite(t, map[string][]string{"a": firstThree, "b": firstThree})
	s.await("status -json -group a URL/n1", 0, `"clock": "`)
	skewed := func(ctx context.Context, target raft.ServerAddress, req hostcall.Request) (hostcall.Page, error) {
		page, err := hostcall.CallerOf(s.host("n1"))(ctx, target, req)
		if page.ID == "n2" {
			page.Clock = page.Clock.Add(5 * time.Hour)
		}
		return page, err
	}
	r := collectHosts(t.Context(), new(distance), skewed, []raft.ServerAddress{raft.ServerAddress(s.address("n1"))})
	if got := aboutClocks(r.Advice); len(got) != 1 || !strings.Contains(got[0], "n2 is 5 h ahead") {
		t.Errorf("the advice is %q", r.Advice)
	}
}

package raftadmin

import (
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/raft"
)

func TestHistoryShowsRatesAndLeaders(t *testing.T) {
	led := func(id raft.ServerID, term uint64, ago time.Duration) raft.LeaderInfo {
		return raft.LeaderInfo{ID: id, Term: term, Since: now.Add(-ago), Reason: "a reason"}
	}
	first, second, third := led("n1", 1, 2*time.Hour), led("n2", 2, 25*time.Minute), led("n1", 3, 2*time.Second)
	samples := []raft.Sample{
		{At: now.Add(-40 * time.Minute), CommitIndex: 100, WriteTime: time.Millisecond, Leader: first},
		{At: now.Add(-30 * time.Minute), CommitIndex: 100 + 600*50, WriteTime: 4 * time.Millisecond, Leader: first},
		{At: now.Add(-25 * time.Minute), CommitIndex: 100 + 600*50, WriteTime: 4 * time.Millisecond},
		// A backup was restored.
		{At: now.Add(-20 * time.Minute), CommitIndex: 1766250000000000, WriteTime: 2 * time.Millisecond, Leader: second},
		{At: now.Add(-10 * time.Minute), CommitIndex: 1766250000000000 + 600*25, WriteTime: 2 * time.Millisecond, Leader: second},
	}
	h := newHistory(samples, &raft.Status{ID: "n3", Leader: third}, now)
	want := []curve{
		{"Writes per second", "25", "50", "M90.0 1.0L135.0 59.0M270.0 30.0"},
		{"Duration of a disk write on n3", "2 ms", "4 ms", "M0.0 44.5L90.0 1.0L135.0 1.0L180.0 30.0L270.0 30.0"},
	}
	for i, c := range h.Curves {
		if c != want[i] {
			t.Errorf("got  %q\nwant %q", c, want[i])
		}
	}
	var changes []string
	for _, c := range h.Changes {
		changes = append(changes, c.When+" "+c.What)
	}
	if got := strings.Join(changes, "\n"); got != `03:04:03 UTC, 2 s ago n1 became leader: a reason
02:39:05 UTC, 25 min ago n2 became leader: a reason
01:04:05 UTC, 2 h ago n1 became leader: a reason` {
		t.Errorf("the changes are\n%s", got)
	}
	if h := newHistory(samples[:2], &raft.Status{Leader: first}, now); h.Curves != nil || h.Changes != nil {
		t.Errorf("a server that has just started shows %+v", h)
	}
}

// The time axis of the charts begins at the server's first sample, but goes back at most one hour.
func TestTimeAxisFitsUptime(t *testing.T) {
	for uptime, labels := range map[time.Duration][]string{
		30 * time.Second: {"since 03:03:35 UTC", ">30 s ago<"},
		5 * time.Minute:  {"since 02:59:05 UTC", ">5 min ago<"},
		3 * time.Hour:    {"since 02:04:05 UTC", ">1 h ago<"},
	} {
		var samples []raft.Sample
		for age := uptime; age >= 0; age -= 10 * time.Second {
			samples = append(samples, raft.Sample{At: now.Add(-age), WriteTime: time.Millisecond})
		}
		p, w := newPage(judge(healthy(3), now)), httptest.NewRecorder()
		p.Past = newHistory(samples, new(raft.Status), now)
		servePage(w, clusterTemplate, p)
		if want := append(labels, `d="M0.0 1.0L`, `L360.0 1.0"`); !hasAll(w.Body.String(), want) {
			t.Errorf("after %v the page lacks one of %q:\n%s", uptime, want, w.Body)
		}
	}
}

package manual

import (
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"net/url"
	"slices"
	"strings"
	"sync"
	"testing"
)

// This file watches the Prometheus of a deployment, and receives the notifications of its
// Alertmanager.

// fasterAlerts are replacements in the configurations and in the rules. Those in the rules only let
// them forget a restart or an election sooner. A test restarts the servers so often that they look
// like a crash loop if a scrape has seen a stall, as on the last leader before an outage.
var fasterAlerts = []string{
	"_interval: 15s", "_interval: 1s", "group_wait: 30s", "group_wait: 0s",
	"[15s]", "[2s]", "raft_start_time_seconds) < 15", "raft_start_time_seconds) < 2",
	"raft_start_time_seconds[2m]", "raft_start_time_seconds[5s]", "offset 1m", "offset 5s",
}

// pageSooner shortens the delay of RaftNoLeader in the rules. The other alerts keep theirs, so a
// test must see that they do not stay pending.
func pageSooner(rules string) string {
	before, rule, found := strings.Cut(rules, "alert: RaftNoLeader")
	if !found {
		return rules
	}
	return before + "alert: RaftNoLeader" + strings.Replace(rule, "for: 2m", "for: 10s", 1)
}

// pager stands in for the pager and the chat.
type pager struct {
	url string

	mu       sync.Mutex
	received map[string][]string // the bodies, by the first element of their path
}

func newPager(t *testing.T) *pager {
	p := &pager{received: map[string][]string{}}
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body) // a part of a body matches nothing
		receiver := strings.Split(r.URL.Path, "/")[1]
		p.mu.Lock()
		defer p.mu.Unlock()
		p.received[receiver] = append(p.received[receiver], string(body))
		_, _ = io.WriteString(w, "ok")
	}))
	t.Cleanup(server.Close)
	p.url = server.URL
	return p
}

// messages returns those that "pager" or "chat" has received, and that contain a text.
func (p *pager) messages(receiver, text string) []string {
	p.mu.Lock()
	defer p.mu.Unlock()
	return slices.DeleteFunc(slices.Clone(p.received[receiver]), func(body string) bool { return !strings.Contains(body, text) })
}

// query returns the sorted values of one label in the series that a query finds. Prometheus must
// be running.
func (d *deployment) query(query, label string) (values []string) {
	d.t.Helper()
	resp, err := http.PostForm(d.local.Replace("http://localhost:9090/api/v1/query"), url.Values{"query": {query}})
	must(d.t, err)
	defer resp.Body.Close()
	var answer struct {
		Error string
		Data  struct {
			Result []struct{ Metric map[string]string }
		}
	}
	if err := json.NewDecoder(resp.Body).Decode(&answer); err != nil || answer.Error != "" {
		d.t.Fatalf("%s: %v %s", query, err, answer.Error)
	}
	for _, series := range answer.Data.Result {
		values = append(values, series.Metric[label])
	}
	slices.Sort(values)
	return values
}

// awaitCalm waits until Prometheus has exactly these servers as targets, reaches them, has seen
// their leader, and has no alert on an outage that is even pending. RaftServerStaysDown may be,
// because the tests restart servers within seconds.
func (d *deployment) awaitCalm(ids ...string) {
	d.t.Helper()
	var targets []string
	for _, id := range ids {
		targets = append(targets, d.address(id, "8000"))
	}
	slices.Sort(targets)
	want := fmt.Sprintf("targets %v, down [], leaders 1, alerts []", targets)
	var got string
	defer func() {
		if got != want {
			d.t.Logf("Prometheus has %s", got)
		}
	}()
	d.await("Prometheus to have "+want, func() bool {
		got = fmt.Sprintf("targets %v, down %v, leaders %d, alerts %v",
			d.query(`up{job="raft"}`, "instance"), d.query(`up{job="raft"} == 0`, "instance"), len(d.query(`raft_is_leader == 1`, "instance")),
			d.query(`ALERTS{severity="critical", alertname!="RaftServerStaysDown"}`, "alertname"))
		return got == want
	})
}

// checkNothingHasPaged fails the test if a critical alert has ever fired.
func (d *deployment) checkNothingHasPaged() {
	d.t.Helper()
	fired := d.query(`max_over_time(ALERTS{severity="critical", alertstate="firing"}[1h])`, "alertname")
	if pages := d.pager.messages("pager", ""); len(fired)+len(pages) > 0 {
		d.t.Fatalf("%q have fired, and the pager has received %q", fired, pages)
	}
}

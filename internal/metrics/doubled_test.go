package metrics

import (
	"strings"
	"testing"
)

func TestSharedPrefixes(t *testing.T) {
	block := func(rules ...string) func(*naming) { return func(n *naming) { n.blocked = rules } }
	withHost := func(n *naming) { n.host, n.gaugesNameHost = "h", true }
	asLabel := func(n *naming) { n.isServiceLabel = true }
	same := func(*naming) {}
	for _, tt := range []struct {
		about     string
		both, one func(*naming)
		want      string
	}{
		{"the same settings", same, same, "svc.raft."},
		{"other service names", same, func(n *naming) { n.service = "new" }, ""},
		{"no service name", func(n *naming) { n.service = "" }, same, "raft."},
		{"the same service label", asLabel, same, "raft."},
		{"other service labels", asLabel, func(n *naming) { n.service = "new" }, ""},
		{"one blocks our metrics", same, block("svc.raft"), ""},
		{"one blocks what the warning names", same, block("svc.raft."), ""},
		{"both block other metrics", block("svc.rpc"), same, "svc.raft."},
		{"one blocks a few of ours", same, block("svc.raft.replication"), "svc.raft."},
		{"both allow a few of ours again", func(n *naming) { n.blocked, n.allowed = []string{"svc"}, []string{"svc.raft.apply"} }, same, "svc.raft."},
		{"one allows only other metrics", same, func(n *naming) { n.allowsOthers, n.allowed = false, []string{"svc.rpc"} }, ""},
		{"gauges name the host", withHost, same, "svc.raft. svc.h.raft."},
		{"those gauges are not blocked", withHost, block("svc.raft"), "svc.h.raft."},
		{"names have a type", func(n *naming) { n.namesType = true }, block("svc.timer", "svc.sample"), "svc.counter.raft. svc.gauge.raft."},
	} {
		a := naming{service: "svc", allowsOthers: true}
		tt.both(&a)
		b := a
		tt.one(&b)
		for _, prefixes := range [][]string{sharedPrefixes(a, b), sharedPrefixes(b, a)} {
			if got := strings.Join(prefixes, " "); got != tt.want {
				t.Errorf("%s: got %q, want %q", tt.about, got, tt.want)
			}
		}
	}
}

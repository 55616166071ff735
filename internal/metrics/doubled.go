package metrics

import (
	"slices"
	"strings"

	"github.com/hashicorp/go-hclog"
)

// WarnIfDoubled logs a warning if both libraries pass this module's metrics to their sinks under
// the same names. Two sinks on one Prometheus registry then fail every scrape, and two for one
// statsd agent count twice. Whether the sinks share a destination can't be seen from here. Nor can
// the lock of the filters be taken, so a concurrent UpdateFilter is a data race.
func WarnIfDoubled(logger hclog.Logger) {
	a, h := first.installed(), second.installed()
	if a == nil || h == nil {
		return
	}
	older := naming{a.ServiceName, a.HostName, a.EnableServiceLabel, a.EnableHostnameLabel, a.EnableHostname, a.EnableTypePrefix,
		a.AllowedPrefixes, a.BlockedPrefixes, a.FilterDefault}
	newer := naming{h.ServiceName, h.HostName, h.EnableServiceLabel, h.EnableHostnameLabel, h.EnableHostname, h.EnableTypePrefix,
		h.AllowedPrefixes, h.BlockedPrefixes, h.FilterDefault}
	if prefixes := sharedPrefixes(older, newer); len(prefixes) > 0 {
		logger.Warn("both go-metrics libraries have a sink, and get the same metrics: "+
			"if the sinks share a registry or an agent, add these prefixes to BlockedPrefixes in one library", "prefixes", strings.Join(prefixes, " "),
			"hint", "otherwise every scrape of a shared Prometheus registry fails, and a shared statsd agent counts twice")
	}
}

// naming has the settings by which either library names and filters metrics.
type naming struct {
	service, host               string
	isServiceLabel, isHostLabel bool
	gaugesNameHost, namesType   bool

	allowed, blocked []string
	allowsOthers     bool
}

// series is how a library passes on this module's metrics of one type.
type series struct {
	prefix        string // how the names begin
	service, host string // the labels
}

// sharedPrefixes returns the prefixes of the metrics that both libraries pass on alike.
func sharedPrefixes(a, b naming) (prefixes []string) {
	for _, kind := range []string{"counter", "gauge", "sample", "timer"} {
		s := a.seriesOf(kind)
		if s == b.seriesOf(kind) && a.allows(s.prefix) && b.allows(s.prefix) && !slices.Contains(prefixes, s.prefix) {
			prefixes = append(prefixes, s.prefix)
		}
	}
	return prefixes
}

func (n naming) seriesOf(kind string) (s series) {
	if n.isServiceLabel {
		s.service = n.service
	} else if n.service != "" {
		s.prefix = n.service + "."
	}
	if n.namesType {
		s.prefix += kind + "."
	}
	if n.isHostLabel {
		s.host = n.host
	} else if kind == "gauge" && n.gaugesNameHost && n.host != "" {
		s.prefix += n.host + "."
	}
	s.prefix += "raft."
	return s
}

// allows reports whether the filter passes any name with the given prefix. The longest rule that
// matches a name decides, and a rule that blocks wins a tie.
func (n naming) allows(prefix string) bool {
	if slices.ContainsFunc(n.allowed, func(rule string) bool { return strings.HasPrefix(rule, prefix) && !slices.Contains(n.blocked, rule) }) {
		return true
	}
	for end := len(prefix); end >= 0; end-- {
		if slices.Contains(n.blocked, prefix[:end]) {
			return false
		}
		if slices.Contains(n.allowed, prefix[:end]) {
			return true
		}
	}
	return n.allowsOthers
}

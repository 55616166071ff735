package raftadmin

import (
	"maps"
	"slices"

	"github.com/hashicorp/raft/internal/metrics"
	"github.com/hashicorp/raft/internal/private"
)

// This file renders the metrics of raftstate's services.

// serviceGauges has the gauges of each service, by its name. The groups of a host add up, and the
// lowest version among them counts.
type serviceGauges map[string]private.ServiceGauges

// add adds the gauges of a node, which are nil unless it runs a service.
func (all serviceGauges) add(node *private.ServiceGauges) {
	if node == nil {
		return
	}
	sum := *node
	if others, ok := all[node.Service]; ok {
		sum.Timers, sum.Leases, sum.Watchers = sum.Timers+others.Timers, sum.Leases+others.Leases, sum.Watchers+others.Watchers
		sum.Version = min(sum.Version, others.Version)
	}
	all[node.Service] = sum
}

func (all serviceGauges) write(g *metricWriter) {
	gauge := func(name, help string, value func(private.ServiceGauges) float64) {
		for _, service := range slices.Sorted(maps.Keys(all)) {
			g.writeLabeled(name, help, serviceLabel(service), value(all[service]))
		}
	}
	gauge("raft_state_timers", "The pending timers of Tx.After.", func(s private.ServiceGauges) float64 { return float64(s.Timers) })
	gauge("raft_state_leases", "The leases that have not ended.", func(s private.ServiceGauges) float64 { return float64(s.Leases) })
	gauge("raft_state_watchers", "The running watches on this server.", func(s private.ServiceGauges) float64 { return float64(s.Watchers) })
	gauge("raft_state_version", "The version that the state has reached.", func(s private.ServiceGauges) float64 { return float64(s.Version) })
}

func (g *metricWriter) writeCommands(all []*metrics.CommandTotals) {
	for _, c := range all {
		count := func(outcome string, total *metrics.Total) {
			g.writeCounter("raft_state_commands_total", "The commands that were called on this server, or that its timers have run, by their outcome.",
				serviceLabel(c.Service)+`,command="`+labelValue(c.Command)+`",outcome="`+outcome+`"`, total)
		}
		count("applied", &c.Applied)
		count("rejected", &c.Rejected)
		count("refused", &c.Refused)
		count("unknown", &c.Unknown)
	}
}

func serviceLabel(name string) string { return `service="` + labelValue(name) + `"` }

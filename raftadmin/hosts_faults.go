package raftadmin

import (
	"fmt"
	"slices"

	"github.com/hashicorp/raft/internal/codec/printable"
	"github.com/hashicorp/raft/raftgroups"
)

// This file explains why groups have stopped on a host. The node of a stopped group reports no
// status, so the causes come from the host's status.

// maxFailures is the maximum number of lines of advice about the failed groups of one host.
const maxFailures = 5

// adviseFailures names each group whose node has failed on a host, with the cause.
func (r *hostsReport) adviseFailures() (advice []string) {
	for _, h := range r.Hosts {
		// Skip a host whose disk has failed: all its groups have stopped for that one reason.
		if len(h.Failed) == 0 || h.Disk.Error != "" {
			continue
		}
		for _, f := range h.Failed[:min(maxFailures, len(h.Failed))] {
			advice = append(advice, fmt.Sprintf("The group %s has stopped on %s: %s.", quote(f.Group), h.ID, f.Reason))
		}
		if more := len(h.Failed) - maxFailures; more > 0 {
			advice = append(advice, fmt.Sprintf("%d more groups have stopped on %s: -json lists all.", more, h.ID))
		}
		advice = append(advice, fmt.Sprintf("Fix the cause on %s. Then restart that host, or have the service call Host.Open for each such group.", h.ID))
	}
	return advice
}

// explainAbsence returns the error text for a group that does not run on a host. If the group's
// node has failed, the text includes the cause.
func explainAbsence(host *raftgroups.Host, group string) string {
	text, failed := fmt.Sprintf("the group %q does not run on this host", group), host.Status().Failed
	if i := slices.IndexFunc(failed, func(f raftgroups.Fault) bool { return f.Group == group }); i >= 0 {
		text += ": " + printable.Line(failed[i].Reason)
	}
	return text
}

package raftadmin

import (
	"fmt"
	"io"
	"strings"
	"text/tabwriter"
	"time"

	"github.com/hashicorp/raft"
)

// Write writes the report as human-readable text.
func (r *Report) Write(w io.Writer) error {
	var b strings.Builder
	fmt.Fprintln(&b, r.Summary)
	if r.Leader != "" {
		fmt.Fprintln(&b, r.Leader)
	}
	if len(r.Servers) > 0 {
		fmt.Fprintln(&b)
		t := tabwriter.NewWriter(&b, 0, 0, 2, ' ', 0)
		fmt.Fprintln(t, "SERVER\tADDRESS\tROLE\tBEHIND\tDISK\tSTATE")
		for _, s := range r.Servers {
			role, behind, disk := "-", "-", "-"
			if s.Status != nil {
				role = string(s.Status.Role)
				if d := s.Status.WriteTime.Duration; d > 0 {
					disk = span(d.Round(100 * time.Microsecond))
				}
			}
			if s.Behind != nil {
				behind = fmt.Sprint(*s.Behind)
			}
			fmt.Fprintf(t, "%s\t%s\t%s\t%s\t%s\t%s\n", s.ID, s.Address, role, behind, disk, s.State)
		}
		t.Flush() // writing to a strings.Builder can't fail
	}
	writeAdvice(&b, r.Advice)
	if r.Cluster != 0 {
		fmt.Fprintf(&b, "\nThe cluster's ID is %v.\n", r.Cluster)
	}
	_, err := io.WriteString(w, b.String())
	return err
}

func writeAdvice(b *strings.Builder, advice []string) {
	if len(advice) > 0 {
		fmt.Fprintln(b)
	}
	for _, a := range advice {
		fmt.Fprintln(b, strings.ReplaceAll(a, "`", ""))
	}
}

// mayRestart returns nil if the server may be restarted now, or else the reason why not.
func (r *Report) mayRestart(id raft.ServerID) error {
	if r.Conflict != "" {
		return fmt.Errorf("restart no server now: %s", r.Conflict)
	}
	if err := r.checkMember(id); err != nil {
		return err
	}
	if err := checkReconnect(r.Servers, id); err != nil {
		return err
	}
	switch s := r.Find(id); {
	case !s.Restart && r.Health == Well:
		return fmt.Errorf("writes would stop without %s", id)
	case !s.Restart:
		return fmt.Errorf("writes would stop without %s: %s", id, r.Summary)
	default:
		return nil
	}
}

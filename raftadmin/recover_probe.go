package raftadmin

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/transport/hostcall"
)

// This file probes the members of a cluster, so that raftctl recover can refuse to proceed while
// any member is still running.

func refuseForAlive(alive []string) error {
	return lineErrorf("nothing was changed: %s. A recovery now would create two clusters from the same data. "+
		"If a majority of the servers can run again, start them; otherwise stop the servers that still run", strings.Join(alive, "; "))
}

// findAlive describes the members that are still running. A server that accepts connections counts
// as running even if it does not answer, because it may only be paused.
func findAlive(trans raft.Transport, plan *raft.RecoveryPlan) (alive []string) {
	members := plan.Configuration.Servers
	ctx, cancel := context.WithTimeout(context.Background(), statusTimeout)
	defer cancel()
	answers := make(chan string)
	for _, s := range members {
		go func() { answers <- probeMember(ctx, trans, s, plan) }()
	}
	for range members {
		if a := <-answers; a != "" {
			alive = append(alive, a)
		}
	}
	return sortedNames(alive)
}

// probeMember probes a member's address and returns a phrase saying that a process still runs
// there. It returns "" if the member is down or has no data, or if an unrelated cluster has taken
// its address.
func probeMember(ctx context.Context, trans raft.Transport, s raft.Server, plan *raft.RecoveryPlan) string {
	status, err := raft.AskStatus(ctx, trans, s.Address)
	switch {
	case err == nil:
		return describeRunning(&status, s, plan)
	case errors.Is(err, errors.ErrUnsupported):
		return fmt.Sprintf("%s runs at %s", s.ID, s.Address)
	case isListening(s.Address):
		return describeListener(s)
	default:
		return ""
	}
}

// describeRunning does the work of probeMember when the server at the member's address has reported
// its status.
func describeRunning(status *raft.Status, s raft.Server, plan *raft.RecoveryPlan) string {
	switch {
	case status.LastIndex == 0:
		return ""
	case status.Term >= plan.LastTerm+recoveryLeap:
		return fmt.Sprintf("%s runs at %s, and seems to have been recovered already", status.ID, s.Address)
	case status.Cluster != 0 && plan.Cluster != 0 && status.Cluster != plan.Cluster:
		return ""
	default:
		return fmt.Sprintf("%s runs at %s", s.ID, s.Address)
	}
}

func isListening(address raft.ServerAddress) bool {
	conn, err := new(dialer).Dial(address, statusTimeout)
	if err == nil {
		_ = conn.Close() // nothing was sent
	}
	return err == nil
}

func describeListener(s raft.Server) string {
	return fmt.Sprintf("a process accepts connections at %s, the address of %s, but does not answer", s.Address, s.ID)
}

// addressProbe is the result of probing the address of a member.
type addressProbe struct {
	hostcall.Answer
	isListening bool // something accepts connections there without answering
}

type addressProbes map[raft.ServerAddress]*addressProbe

// askMembers probes the addresses of all members of the chosen groups, once for each address.
func askMembers(p *hostsRecovery, opts *options) (addressProbes, error) {
	client, err := newRaftClient(opts, nil)
	if err != nil {
		return nil, err
	}
	defer client.close()
	all := addressProbes{}
	for _, r := range p.chosen {
		for _, s := range r.plan.Configuration.Servers {
			all[s.Address] = new(addressProbe)
		}
	}
	return all, client.asHostCaller(func(call hostcall.Caller) error {
		ctx, cancel := context.WithTimeout(context.Background(), statusTimeout)
		defer cancel()
		var requests sync.WaitGroup
		for address, w := range all {
			requests.Go(func() {
				w.Answer = hostcall.Ask(ctx, call, address)
				w.isListening = w.Err != nil && isListening(address)
			})
		}
		requests.Wait()
		return nil
	})
}

// aliveIn returns a description of each member of r's group that is still running and may still
// have the group's data.
func (all addressProbes) aliveIn(r *recovery) (alive []string) {
	for _, s := range r.plan.Configuration.Servers {
		w, life := all[s.Address], ""
		switch replica := w.Find(r.group); {
		case errors.Is(w.Err, hostcall.ErrTooOld):
			life = fmt.Sprintf("%s runs at %s", s.ID, s.Address)
		case w.isListening:
			life = describeListener(s)
		case replica == nil:
		case replica.Status == nil:
			life = fmt.Sprintf("%s runs at %s, and stores the group", w.ID, s.Address)
		default:
			life = describeRunning(replica.Status, s, &r.plan)
		}
		if life != "" {
			alive = append(alive, life)
		}
	}
	return alive
}

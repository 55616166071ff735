package hostcall

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"github.com/hashicorp/raft"
)

// Answer holds a host's description of itself, or the error with which the request to that host has
// failed.
type Answer struct {
	Asked raft.ServerAddress
	Page  // the first page of the host's response, extended by the replicas from all later pages
	Err   error

	Sent, Received time.Time // when the first page was requested, and when it arrived
}

// Survey asks the hosts at the given addresses to describe themselves. It then asks every other
// host that is a member of one of their groups. It asks each address once, waits for unresponsive
// hosts until call fails, and returns the answers sorted by address.
func Survey(ctx context.Context, call Caller, addresses []raft.ServerAddress) (all []Answer) {
	asked, answers := map[raft.ServerAddress]bool{}, make(chan Answer)
	ask := func(address raft.ServerAddress) {
		if !asked[address] {
			asked[address] = true
			go func() { answers <- Ask(ctx, call, address) }()
		}
	}
	for _, address := range addresses {
		ask(address)
	}
	for len(all) < len(asked) {
		a := <-answers
		all = append(all, a)
		for _, r := range a.Replicas {
			for _, m := range r.Members() {
				if m.ID != a.ID {
					ask(m.Address)
				}
			}
		}
	}
	slices.SortFunc(all, func(a, b Answer) int { return cmp.Compare(a.Asked, b.Asked) })
	return all
}

// laterPageTimeout lets a full page pass a line of half a megabit a second.
const laterPageTimeout = 10 * time.Second

// Timed returns a Caller that limits the time for each page, so that a description of any length
// can arrive. timeout applies to the first page, which is short and shows whether the host runs.
// withTimeout is [context.WithTimeout], or a function like it.
func Timed(call Caller, timeout time.Duration, withTimeout func(context.Context, time.Duration) (context.Context, context.CancelFunc)) Caller {
	return func(ctx context.Context, target raft.ServerAddress, req Request) (Page, error) {
		limit := timeout
		if len(req.After) > 0 {
			limit = max(timeout, laterPageTimeout)
		}
		ctx, cancel := withTimeout(ctx, limit)
		defer cancel()
		return call(ctx, target, req)
	}
}

// Ask asks one host to describe itself and all its groups.
func Ask(ctx context.Context, call Caller, address raft.ServerAddress) Answer {
	sent := time.Now()
	first, err := call(ctx, address, Request{Kind: Describe})
	received := time.Now()
	var after []byte
	for page := first; err == nil && page.HasMore; {
		if len(page.Replicas) == 0 || bytes.Compare(page.Replicas[len(page.Replicas)-1].Group, after) <= 0 {
			return Answer{Asked: address, Err: errors.New("the host announced more groups, but sent a page without a new one")}
		}
		after = page.Replicas[len(page.Replicas)-1].Group
		page, err = call(ctx, address, Request{Kind: Describe, After: after})
		first.Replicas = append(first.Replicas, page.Replicas...)
	}
	if err != nil {
		return Answer{Asked: address, Err: err}
	}
	return Answer{Asked: address, Page: first, Sent: sent, Received: received}
}

// Find returns the host's replica of a group, or nil if it stores none.
func (p *Page) Find(group string) *Replica {
	i, isFound := slices.BinarySearchFunc(p.Replicas, []byte(group), func(r Replica, name []byte) int { return bytes.Compare(r.Group, name) })
	if !isFound {
		return nil
	}
	return &p.Replicas[i]
}

// Members returns the members of the replica's Raft group, or none if the replica is not running.
func (r *Replica) Members() []raft.Member {
	if r.Status == nil {
		return nil
	}
	return r.Status.Members
}

// Groups returns the sorted names of the groups that any of the hosts stores.
func Groups(answers []Answer) (names []string) {
	for _, a := range answers {
		for _, r := range a.Replicas {
			names = append(names, string(r.Group))
		}
	}
	slices.Sort(names)
	return slices.Compact(names)
}

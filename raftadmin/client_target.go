package raftadmin

import (
	"context"
	"errors"
	"net"
	"net/http"
	"net/url"
	"slices"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/phrase"
)

// This file sends a command to one URL after another, until a server of the right cluster takes it.

// clusterHeader has the ID of the cluster whose status raftctl has shown. A load balancer may send
// the command that follows to another cluster, whose handler then refuses it.
const clusterHeader = "Raft-Cluster"

// clusterKey is the key of that ID in a request's context.
type clusterKey struct{}

// A target is the cluster or group that a command is for.
type target struct {
	cluster raft.ClusterID
	first   *url.URL   // the handler to ask first
	all     []*url.URL // the handlers that may take the command
	tests   []urlTest  // what any but the first must pass
}

// targetOf returns the target for group g, or for the cluster if g is nil.
func (c *httpClient) targetOf(g *groupVerdict) (target, error) {
	if g != nil {
		return c.groupTarget(g, isReady)
	}
	return target{c.cluster, c.chooseURL(c.answering, []urlTest{isReady}, []urlTest{leads}), c.answering, []urlTest{isReady}}, nil
}

// leaderTargetOf is like targetOf, but begins with the leader. If that hangs or is not named, it
// begins with a voter that can take over.
func (c *httpClient) leaderTargetOf(g *groupVerdict) (target, error) {
	if g != nil {
		return c.groupTarget(g, leads, doesNotHang)
	}
	canLead := []urlTest{votes, isReady}
	return target{c.cluster, c.chooseURL(c.answering, []urlTest{leads, doesNotHang}, canLead, []urlTest{leads}), c.answering, canLead}, nil
}

// try calls do with one handler after another, while mayGoOn accepts its error. If all fail, it
// returns the refusal with the highest HTTP status, since a 403 says least about the cluster.
func (c *httpClient) try(ctx context.Context, t target, mayGoOn func(error) bool, do func(context.Context, *url.URL) error) (refusal error) {
	ctx, left := context.WithValue(ctx, clusterKey{}, t.cluster), slices.Clone(t.all)
	for handler := t.first; handler != nil; handler = c.findURL(left, t.tests...) {
		err := do(ctx, handler)
		if err == nil || ctx.Err() != nil || !mayGoOn(err) {
			return err
		}
		if refusal == nil || statusCodeOf(err) > statusCodeOf(refusal) {
			refusal = err
		}
		left = slices.DeleteFunc(left, func(u *url.URL) bool { return *u == *handler })
	}
	return refusal
}

// statusCodeOf returns the HTTP status in an error, or 0.
func statusCodeOf(err error) int {
	if refusal, ok := errors.AsType[*statusError](err); ok {
		return refusal.code
	}
	return 0
}

// hasChangedNothing reports whether a request has certainly had no effect.
func hasChangedNothing(err error) bool {
	if op := new(net.OpError); errors.As(err, new(*cutOffError)) || err == nil {
		return false
	} else if errors.As(err, &op) {
		return op.Op == "dial"
	}
	code := statusCodeOf(err)
	return code != 0 && code < http.StatusInternalServerError && !phrase.HasAddedReplica(err)
}

// Package hostcall carries the requests that concern a whole raftgroups.Host.
//
// They are Forward requests for the group [Group] of the shared transport. The only command of a
// request is a [Request] in JSON, and the Status of its response is a [Page] in JSON.
package hostcall

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/private"
	"github.com/hashicorp/raft/internal/transport"
)

// Group is the reserved group name to which requests for a whole host are addressed. It is longer
// than layout.MaxGroupName, so no Raft group can have that name.
const Group = "the requests that concern a whole host, under a name that is too long for any of its groups"

// DefaultSilence is the default of raftgroups.Config.Silence.
const DefaultSilence = 3 * time.Second

// Kind says what a [Request] asks for.
type Kind string

const (
	Describe Kind = "describe" // the state of the host and of its groups

	// Find asks for the replicas of the groups in Only, and for nothing else.
	Find Kind = "find"

	// Drain makes a host transfer the leadership of all groups to other hosts, and avoid leading
	// again.
	Drain Kind = "drain"

	Undrain Kind = "undrain" // end a Drain
)

// Request is a request to a host.
type Request struct {
	Kind Kind `json:"kind"`

	// After limits the description to the groups whose names come after it.
	After []byte `json:"after,omitempty"`

	// Only limits the description to these groups, if there are any.
	Only [][]byte `json:"only,omitempty"`
}

// Page is a host's answer. Names of groups are bytes, because they need not be UTF-8.
type Page struct {
	ID         raft.ServerID      `json:"id"`
	Address    raft.ServerAddress `json:"address"`
	IsDraining bool               `json:"draining,omitempty"`

	// Clock is the time on the host's wall clock.
	Clock time.Time `json:"clock,omitzero"`

	// RoundTrip is that to the host's farthest peer.
	RoundTrip time.Duration `json:"round_trip,omitempty"`

	// Status is a raftgroups.Status, on the first page.
	Status json.RawMessage `json:"status,omitempty"`

	Replicas []Replica `json:"replicas,omitempty"`
	HasMore  bool      `json:"more,omitempty"` // further groups follow on the next page
}

// Replica describes a host's local copy of one Raft group.
type Replica struct {
	Group  []byte       `json:"group"`
	Status *raft.Status `json:"status,omitempty"` // nil if the group does not run

	// Joins has the addresses of the hosts through which a replica joins its group, while it knows
	// no members.
	Joins []string `json:"joins,omitempty"`

	// Opening is how long the replica has been loading its state; nil unless it is being opened.
	Opening *raft.Duration `json:"opening,omitempty"`
}

// Caller sends a request to the host at an address.
type Caller func(context.Context, raft.ServerAddress, Request) (Page, error)

// About returns a Caller that asks for the descriptions of the given groups only.
func About(groups []string, call Caller) Caller {
	return func(ctx context.Context, target raft.ServerAddress, req Request) (Page, error) {
		for _, group := range groups {
			req.Only = append(req.Only, []byte(group))
		}
		return call(ctx, target, req)
	}
}

// CallerOf returns the Caller of a *raftgroups.Host.
func CallerOf(host any) Caller { return private.CallerOf(host).(Caller) }

// ErrNoHost is returned for a server that does not support requests to a whole host.
var ErrNoHost = errors.New("the server is no host of groups")

// Over returns a Caller that uses the transport of [Group]. self is the caller's server ID, if it
// has one.
func Over(trans *raft.GroupTransport, self raft.ServerID) Caller {
	return func(ctx context.Context, target raft.ServerAddress, req Request) (page Page, err error) {
		command, err := json.Marshal(req)
		if err != nil {
			return page, err
		}
		var resp raft.ForwardResponse
		err = trans.Forward(ctx, "", target, &raft.ForwardRequest{RPCHeader: header(trans, self), Kind: raft.ForwardStatus, Commands: [][]byte{command}}, &resp)
		switch {
		case isAbsent(err):
			return page, ErrNoHost
		case err != nil:
			return page, err
		}
		err = json.Unmarshal(resp.Status, &page)
		return page, err
	}
}

// isAbsent reports whether err means that the server is running but does not have the requested
// group.
func isAbsent(err error) bool { return errors.Is(err, transport.ErrGroupAbsent) }

// Serve passes each request that arrives on the transport of [Group] to the function answer.
func Serve(trans *raft.GroupTransport, self raft.ServerID, answer func(Request) (Page, error)) {
	trans.SetForwardHandler(func(rpc raft.RPC) {
		status, err := answerEncoded(rpc.Command.(*raft.ForwardRequest).Commands, answer)
		rpc.Respond(&raft.ForwardResponse{RPCHeader: header(trans, self), Status: status}, err)
	})
}

func answerEncoded(commands [][]byte, answer func(Request) (Page, error)) ([]byte, error) {
	if len(commands) != 1 {
		return nil, fmt.Errorf("a request to a host has one command, not %d", len(commands))
	}
	var req Request
	if err := json.Unmarshal(commands[0], &req); err != nil {
		return nil, err
	}
	page, err := answer(req)
	if err != nil {
		return nil, err
	}
	return json.Marshal(page)
}

func header(trans *raft.GroupTransport, self raft.ServerID) raft.RPCHeader {
	return raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax, ID: []byte(self), Addr: trans.EncodePeer(self, trans.LocalAddr())}
}

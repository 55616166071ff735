package conformance

import (
	"bytes"
	"fmt"
	"io"
	"math"
	"reflect"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/hashicorp/raft"
)

// This file builds and compares the messages that CheckTransport sends. It uses reflection, so new
// fields are covered automatically.

// exchange is a request and its expected response. data is the snapshot that follows an
// InstallSnapshotRequest.
type exchange struct {
	request, response any
	data              []byte
}

// exchanges returns sample requests, with their responses, for testing a transport: at least two of
// each type, and heartbeats.
func exchanges() []exchange {
	var all []exchange
	for _, seed := range []uint64{1 << 40, math.MaxUint64 - 100} {
		all = append(all,
			exchange{request: fullAppendEntries(seed), response: fullAppendResponse(seed)},
			exchange{request: fill(new(raft.RequestVoteRequest), seed), response: fill(new(raft.RequestVoteResponse), seed)},
			exchange{request: fill(new(raft.RequestPreVoteRequest), seed), response: fill(new(raft.RequestPreVoteResponse), seed)},
			exchange{request: fill(new(raft.TimeoutNowRequest), seed), response: fill(new(raft.TimeoutNowResponse), seed)},
			exchange{request: fill(new(raft.ForwardRequest), seed), response: fill(new(raft.ForwardResponse), seed)},
		)
		data := Pattern(100_000, 1)
		all = append(all, fullInstall(data, seed, 0), fullInstall(data, seed, 7))
	}
	// The lowest bit of Cluster is a flag, so test with the bit set and clear.
	for _, cluster := range []uint64{0, 1, math.MaxUint64 - 1, math.MaxUint64} {
		beat := heartbeat(5)
		beat.Cluster = cluster
		all = append(all, exchange{request: beat, response: &raft.AppendEntriesResponse{Term: 5, Success: true, Cluster: cluster}})
	}
	return all
}

// fullAppendEntries returns a sample AppendEntries request with entries and with every field set.
func fullAppendEntries(term uint64) *raft.AppendEntriesRequest {
	req := fill(new(raft.AppendEntriesRequest), 1<<40)
	req.Term = term
	req.Entries = append(logEntries(11, 13, 7), &raft.Log{Index: 14, Term: 7})
	return req
}

func fullAppendResponse(seed uint64) *raft.AppendEntriesResponse {
	return fill(new(raft.AppendEntriesResponse), seed)
}

func fullRequestVote() *raft.RequestVoteRequest {
	return fill(new(raft.RequestVoteRequest), 1<<40)
}

// fullInstall returns a sample InstallSnapshot request with its data and response. arrived is the
// byte offset at which the transfer resumes, or 0. The checks use a nonzero offset only with a
// transport that implements [raft.WithForwarding].
func fullInstall(data []byte, seed uint64, arrived int64) exchange {
	req := fill(new(raft.InstallSnapshotRequest), seed)
	req.Size, req.Offset = arrived+int64(len(data)), arrived
	if arrived == 0 {
		req.Delivery = 0
	}
	return exchange{request: req, response: &raft.InstallSnapshotResponse{Term: 5, Success: true, Cluster: seed + 1}, data: data}
}

// heartbeat returns a sample AppendEntries request without entries, log position or commit index.
func heartbeat(term uint64) *raft.AppendEntriesRequest {
	return &raft.AppendEntriesRequest{
		ProtocolVersion: 3, ID: []byte("id"), Addr: []byte("addr"),
		Term:   term,
		Leader: []byte("addr"),
	}
}

func snapshotExchange(data []byte) exchange {
	return exchange{
		request:  &raft.InstallSnapshotRequest{SnapshotVersion: 1, Term: 5, LastLogIndex: 7, Size: int64(len(data))},
		response: &raft.InstallSnapshotResponse{Term: 5, Success: true},
		data:     data,
	}
}

// fill sets every field of a message, except its entries, to a distinct nonzero value.
func fill[M any](message *M, seed uint64) *M {
	fillValue(reflect.ValueOf(message).Elem(), &seed)
	return message
}

func fillValue(v reflect.Value, seed *uint64) {
	*seed++
	switch v.Interface().(type) {
	case raft.ProtocolVersion:
		v.SetInt(3)
	case raft.SnapshotVersion:
		v.SetInt(1)
	case int64, time.Duration:
		v.SetInt(int64(*seed >> 1))
	case uint64, raft.Capabilities, raft.ForwardKind:
		v.SetUint(*seed)
	case []uint64:
		v.Set(reflect.ValueOf([]uint64{*seed, 0}))
	case [][]byte:
		v.Set(reflect.ValueOf([][]byte{[]byte("command"), fmt.Append(nil, *seed)}))
	case bool:
		v.SetBool(true)
	case []byte:
		v.SetBytes(fmt.Appendf(nil, "\x00bytes\xff %d", *seed))
	default:
		for _, f := range v.Fields() {
			if f.CanSet() && f.Type() != reflect.TypeFor[[]*raft.Log]() {
				fillValue(f, seed)
			}
		}
	}
}

// zeroResponse returns an empty response to a request.
func zeroResponse(request any) any {
	switch request.(type) {
	case *raft.AppendEntriesRequest:
		return new(raft.AppendEntriesResponse)
	case *raft.RequestVoteRequest:
		return new(raft.RequestVoteResponse)
	case *raft.RequestPreVoteRequest:
		return new(raft.RequestPreVoteResponse)
	case *raft.InstallSnapshotRequest:
		return new(raft.InstallSnapshotResponse)
	case *raft.ForwardRequest:
		return new(raft.ForwardResponse)
	default:
		return new(raft.TimeoutNowResponse)
	}
}

// junkResponse returns a response for request, filled with values that the transport must
// overwrite.
func junkResponse(request any) any {
	resp := zeroResponse(request)
	seed := uint64(77)
	fillValue(reflect.ValueOf(resp).Elem(), &seed)
	return resp
}

// diff describes how a received message differs from the one sent, or returns "" if they agree. A
// transport without [raft.WithForwarding] may have been written for hashicorp/raft, so it is
// allowed to drop the fields that this library has added. Servers work without those fields. Any
// transport may drop the added fields Cluster, Configuration, Empty, Ahead and NotAhead.
func (n *transportProbe) diff(got, want any) string {
	_, forwards := n.trans[0].(raft.WithForwarding)
	if got != nil && reflect.TypeOf(got) == reflect.TypeOf(want) && !reflect.ValueOf(got).IsNil() {
		want = withoutMissing(reflect.ValueOf(got).Elem(), reflect.ValueOf(want).Elem(), func(f reflect.StructField) bool {
			return strings.Contains(f.Tag.Get("codec"), "omitempty") && (!forwards || slices.Contains([]string{"Cluster", "Configuration", "Empty", "Ahead", "NotAhead"}, f.Name))
		})
	}
	return diffMessage(got, want)
}

// withoutMissing returns a copy of the expected message, want. An optional field that is zero in
// got is also zero in the copy.
func withoutMissing(got, want reflect.Value, isOptional func(reflect.StructField) bool) any {
	less := reflect.New(want.Type())
	less.Elem().Set(want)
	for i := range want.NumField() {
		if isOptional(want.Type().Field(i)) && got.Field(i).IsZero() {
			less.Elem().Field(i).SetZero()
		}
	}
	return less.Interface()
}

// diffMessage describes how two messages differ, or returns "" if they are equal. Nil and empty
// slices are equal.
func diffMessage(got, want any) string {
	g, w := reflect.ValueOf(got), reflect.ValueOf(want)
	if got == nil || g.Type() != w.Type() || g.IsNil() {
		return fmt.Sprintf("the message is %v, a %T, want a %T", got, got, want)
	}
	return strings.Join(diffFields("", g.Elem(), w.Elem()), "; ")
}

func diffFields(name string, got, want reflect.Value) (diffs []string) {
	switch w := want.Interface().(type) {
	case []*raft.Log:
		return diffEntries(got.Interface().([]*raft.Log), w)
	case []byte:
		if g := got.Bytes(); !bytes.Equal(g, w) {
			diffs = append(diffs, fmt.Sprintf("%s is %s, want %s", name, Shorten(g), Shorten(w)))
		}
		return diffs
	}
	if want.Kind() != reflect.Struct {
		if !reflect.DeepEqual(got.Interface(), want.Interface()) {
			diffs = append(diffs, fmt.Sprintf("%s is %v, want %v", name, got, want))
		}
		return diffs
	}
	for i := range want.NumField() {
		if f := want.Type().Field(i); f.IsExported() {
			diffs = append(diffs, diffFields(f.Name, got.Field(i), want.Field(i))...)
		}
	}
	return diffs
}

func diffEntries(got, want []*raft.Log) (diffs []string) {
	if len(got) != len(want) {
		return []string{fmt.Sprintf("%d Entries, want %d", len(got), len(want))}
	}
	for i := range want {
		switch {
		case got[i] == nil:
			diffs = append(diffs, fmt.Sprintf("entry %d of Entries is nil", i))
		default:
			if diff := diffLog(got[i], want[i]); diff != "" {
				diffs = append(diffs, fmt.Sprintf("entry %d of Entries: %s", i, diff))
			}
		}
	}
	return diffs
}

// responder answers requests with a preset response, and records the last request.
type responder struct {
	mu   sync.Mutex
	next exchange
	got  any
	data []byte
}

// set presets the response to the next request.
func (r *responder) set(e exchange) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.next, r.got, r.data = e, nil, nil
}

func (r *responder) respond(rpc raft.RPC) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.got = rpc.Command
	var err error
	if rpc.Reader != nil {
		r.data, err = io.ReadAll(rpc.Reader)
	}
	rpc.Respond(r.next.response, err)
}

// received returns the last request and its snapshot data.
func (r *responder) received() (request any, data []byte) {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.got, r.data
}

package extremes

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"reflect"
	"slices"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/raftgroups"
	"github.com/hashicorp/raft/raftnode"
)

// ordinary returns a valid argument of a type, or its zero value.
func (c *cluster) ordinary(typ reflect.Type) reflect.Value {
	for _, value := range []any{
		raft.ServerID("b"), raft.ServerAddress("b"), "g", []string{"b"}, time.Second, &raft.SnapshotMeta{Version: 1},
		func(context.Context, uint64) {}, c.within(10 * time.Second), new(bytes.Reader), io.Discard, comparedFSM{},
	} {
		if reflect.TypeOf(value).AssignableTo(typ) {
			return reflect.ValueOf(value)
		}
	}
	return reflect.Zero(typ)
}

// oddValues returns the extremes of a number, and the zero value of any other type.
func oddValues(typ reflect.Type) (values []reflect.Value) {
	if zero := reflect.Zero(typ); !zero.CanInt() && !zero.CanUint() {
		return []reflect.Value{zero}
	}
	for _, number := range extremes {
		value := reflect.New(typ).Elem()
		setNumber(value, number)
		values = append(values, value)
	}
	return values
}

// call calls a method with one odd argument, and waits for its future, if it has one. A panic on
// this goroutine is a fair answer.
func (c *cluster) call(method reflect.Value, position int, odd reflect.Value) {
	args := make([]reflect.Value, method.Type().NumIn())
	for i := range args {
		args[i] = c.ordinary(method.Type().In(i))
	}
	args[position] = odd
	call := method.Call
	if method.Type().IsVariadic() {
		call = method.CallSlice
	}
	go func() { // the bubble fails if the call outlasts the cluster
		defer func() { _ = recover() }()
		for _, result := range call(args) {
			if future, ok := result.Interface().(raft.Future); ok {
				_ = future.Error()
			}
		}
	}()
	time.Sleep(3 * time.Second)
}

// calls returns a trial for each odd value of each parameter of T's methods. start starts a cluster,
// and returns a T of each server.
func calls[T any](start func(*cluster) []T) (trials []trial) {
	typ := reflect.TypeFor[T]()
	for i := range typ.NumMethod() {
		method := typ.Method(i)
		for position := range method.Type.NumIn() - 1 {
			for _, odd := range oddValues(method.Type.In(position + 1)) {
				trials = append(trials, trial{fmt.Sprintf("%s.%s.%d=%.20v", typ.Elem().Name(), method.Name, position, fmt.Sprint(odd)), func(t *testing.T) {
					c := &cluster{t: t}
					receivers := start(c)
					c.serve()
					for _, receiver := range receivers {
						c.call(reflect.ValueOf(receiver).Method(i), position, odd)
					}
				}})
			}
		}
	}
	return trials
}

// A call with an odd argument may fail, or panic in its caller. But no other goroutine panics or
// spins, the servers can be shut down, and the call ends with them at the latest.
func TestArguments(t *testing.T) {
	runTrials(t, slices.Concat(
		calls(func(c *cluster) []*raftnode.Node { // has the methods of raft.Raft
			must(c.t, c.startNodes(func(*server) error { return nil }))
			return c.nodes
		}),
		calls(func(c *cluster) []*raftgroups.Host {
			must(c.t, c.startHosts(func(*raftgroups.Config) {}))
			return c.hosts
		}),
	))
}

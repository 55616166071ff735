package transport

import (
	"reflect"
	"sync"
)

// This file is a registry of transports that pass ownership of each request to the node. They
// never reuse a request's memory, so the node can keep entries without copying them. Package raft
// recognizes its own transports; those of other packages register here.

var types sync.Map

// GivenBy registers T as a transport that never reuses a request after delivering it, so the node may
// keep the request's memory. Types that wrap T are not covered.
func GivenBy[T any]() { types.Store(reflect.TypeFor[T](), nil) }

// PassesOwnership reports whether trans is of a type that is registered as never reusing the
// requests that it delivers.
func PassesOwnership(trans any) bool {
	_, ok := types.Load(reflect.TypeOf(trans))
	return ok
}

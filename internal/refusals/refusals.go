// Package refusals counts the tickets that raftonce has refused in this process. An FSM need not
// pass a refusal on in its response, so the simulations have no other way to notice one.
package refusals

import "sync/atomic"

// Count is the number of refusals.
var Count atomic.Uint64

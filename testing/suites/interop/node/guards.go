package node

import (
	"context"
	"errors"
	"net/http"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/testing/suites/interop/node/control"
)

// Guards are the calls of a library that can compare states and require a version.
type Guards struct {
	SetVersion     func(*raft.Config, uint64)
	RequireVersion func(*raft.Raft, context.Context, uint64) error
	ErrOldVersion  error

	// Compare returns the result of CompareStates, of which it fills in Equal and Missing.
	Compare func(*raft.Raft, context.Context) (control.Result, error)

	// Describe returns the required version, and the index of the last comparison.
	Describe func(*raft.Raft) (required, compared uint64)
}

// guardTimeout bounds the calls of Guards.
const guardTimeout = 8 * time.Second

// comparableMachine is a machine with a digest.
type comparableMachine struct{ *machine }

func (m comparableMachine) Digest() (string, func(context.Context) ([]byte, error)) {
	m.mu.Lock()
	defer m.mu.Unlock()
	chain := m.chain
	return "chain/1", func(context.Context) ([]byte, error) { return chain[:], nil }
}

func (n *node) require(r *http.Request) control.Result {
	ctx, cancel := context.WithTimeout(r.Context(), guardTimeout)
	defer cancel()
	return n.guarded(control.Result{}, n.lib.Guards.RequireVersion(n.raft, ctx, n.version))
}

func (n *node) compare(r *http.Request) control.Result {
	ctx, cancel := context.WithTimeout(r.Context(), guardTimeout)
	defer cancel()
	return n.guarded(n.lib.Guards.Compare(n.raft, ctx))
}

// guarded adds the outcome to the result of a call of Guards.
func (n *node) guarded(res control.Result, err error) control.Result {
	if err == nil {
		res.Outcome = control.Acked
		return res
	}
	res = n.failed(err)
	res.IsTooOld, res.IsUnsupported = errors.Is(err, n.lib.Guards.ErrOldVersion), errors.Is(err, errors.ErrUnsupported)
	return res
}

package node

import (
	"context"
	"errors"
	"net/http"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/testing/suites/interop/node/control"
)

// Guards gives access to CompareStates and RequireVersion, which only some libraries have.
type Guards struct {
	SetVersion     func(*raft.Config, uint64)
	RequireVersion func(*raft.Raft, context.Context, uint64) error
	ErrOldVersion  error

	// Compare calls CompareStates, and returns a Result in which only Equal and Missing are set.
	Compare func(*raft.Raft, context.Context) (control.Result, error)

	// Describe returns the version that RequireVersion has set, and the log index of the last
	// CompareStates.
	Describe func(*raft.Raft) (required, compared uint64)
}

// guardTimeout is the timeout of CompareStates and RequireVersion.
const guardTimeout = 8 * time.Second

// comparableMachine is the state machine with a Digest method, which CompareStates needs.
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

// guarded builds the reply to a CompareStates or RequireVersion call. If err is nil, it returns res
// marked as acknowledged. Otherwise it returns a Result that describes err.
func (n *node) guarded(res control.Result, err error) control.Result {
	if err == nil {
		res.Outcome = control.Acked
		return res
	}
	res = n.failed(err)
	res.IsTooOld, res.IsUnsupported = errors.Is(err, n.lib.Guards.ErrOldVersion), errors.Is(err, errors.ErrUnsupported)
	return res
}

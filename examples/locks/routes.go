package main

import (
	"context"
	"crypto/subtle"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"strconv"
	"time"

	"github.com/hashicorp/raft/raftadmin"
	"github.com/hashicorp/raft/raftstate"
)

const (
	maxTTL       = time.Minute     // Up to a minute, timers do not depend on wall clocks.
	callTimeout  = 5 * time.Second // Without a majority a call would wait for ever.
	watchTimeout = time.Minute
	keepKeys     = 5 * time.Minute
)

var errBadRequest = errors.New("bad request")

// An api answers the requests of the service's clients.
type api struct {
	replica  *raftstate.Replica[State]
	stopping context.Context // The context ends the watches when the server shuts down.
}

func routes(stopping context.Context, replica *raftstate.Replica[State], adminToken string) http.Handler {
	a, mux := api{replica, stopping}, http.NewServeMux()
	mux.Handle("POST /locks/{lock}", handler(a.acquire))
	mux.Handle("PUT /locks/{lock}", handler(a.renew))
	mux.Handle("DELETE /locks/{lock}", handler(a.release))
	mux.Handle("GET /locks/{lock}", handler(a.read))
	mux.Handle("/raft/", &raftadmin.Handler{Raft: replica.Node.Raft, Authorize: func(r *http.Request) error {
		if adminToken == "" || subtle.ConstantTimeCompare([]byte(r.Header.Get("Authorization")), []byte("Bearer "+adminToken)) != 1 {
			return errors.New("this request needs the token that the server has in LOCKS_ADMIN_TOKEN")
		}
		return nil
	}})
	return mux
}

func (a api) acquire(r *http.Request) (Lease, error) {
	ttl, err := ttlOf(r)
	if err != nil {
		return Lease{}, err
	}
	return a.call(r, Acquire{r.PathValue("lock"), r.FormValue("owner"), ttl})
}

func (a api) renew(r *http.Request) (Lease, error) {
	token, errToken := tokenOf(r, "token")
	ttl, errTTL := ttlOf(r)
	if err := errors.Join(errToken, errTTL); err != nil {
		return Lease{}, err
	}
	return a.call(r, Renew{r.PathValue("lock"), token, ttl})
}

func (a api) release(r *http.Request) (Lease, error) {
	token, err := tokenOf(r, "token")
	if err != nil {
		return Lease{}, err
	}
	return a.call(r, Release{r.PathValue("lock"), token})
}

func (a api) call(r *http.Request, command raftstate.Command[State, Lease]) (Lease, error) {
	ctx, cancel := context.WithTimeout(r.Context(), callTimeout)
	defer cancel()
	if key := r.Header.Get("Idempotency-Key"); key != "" {
		return raftstate.CallOnce(ctx, a.replica, key, keepKeys, command)
	}
	return raftstate.Call(ctx, a.replica, command)
}

func (a api) read(r *http.Request) (Lease, error) {
	if r.URL.Query().Has("while") {
		if err := a.watch(r); err != nil {
			return Lease{}, err
		}
	}
	ctx, cancel := context.WithTimeout(r.Context(), callTimeout)
	defer cancel()
	s, err := a.replica.Read(ctx)
	lease, _ := s.Leases.Get(r.PathValue("lock"))
	return lease, err
}

// watch blocks while the lock has the request's token, which is 0 for a free lock. It returns early
// after watchTimeout or at a shutdown, and the client then sees the same token.
func (a api) watch(r *http.Request) error {
	token, err := tokenOf(r, "while")
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(r.Context(), watchTimeout)
	defer cancel()
	defer context.AfterFunc(a.stopping, cancel)()
	_, err = a.replica.Wait(ctx, func(s State) bool {
		lease, _ := s.Leases.Get(r.PathValue("lock"))
		return lease.Token != token
	})
	if ctx.Err() != nil {
		return nil
	}
	return err
}

func ttlOf(r *http.Request) (time.Duration, error) {
	ttl, err := time.ParseDuration(r.FormValue("ttl"))
	if err != nil || ttl <= 0 || ttl > maxTTL {
		return 0, fmt.Errorf("%w: ttl must be a duration such as 10s, and at most %v", errBadRequest, maxTTL)
	}
	return ttl, nil
}

func tokenOf(r *http.Request, parameter string) (uint64, error) {
	token, err := strconv.ParseUint(r.FormValue(parameter), 10, 64)
	if err != nil {
		return 0, fmt.Errorf("%w: %s must be the token of a lease", errBadRequest, parameter)
	}
	return token, nil
}

// A handler answers a request with a lease, or with the status that fits its error.
type handler func(*http.Request) (Lease, error)

func (h handler) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	switch lease, err := h(r); {
	case err == nil:
		w.Header().Set("Content-Type", "application/json")
		_ = json.NewEncoder(w).Encode(lease) // An error means that the client has gone.
	case errors.Is(err, errBadRequest):
		http.Error(w, err.Error(), http.StatusBadRequest)
	case errors.Is(err, raftstate.ErrRejected):
		http.Error(w, err.Error(), http.StatusConflict)
	default:
		http.Error(w, err.Error(), http.StatusServiceUnavailable)
	}
}

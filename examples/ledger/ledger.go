package main

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"regexp"
	"strconv"
	"time"

	"github.com/hashicorp/raft/examples/ledger/internal/fleet"
	"github.com/hashicorp/raft/raftstate"
)

var (
	ledger = raftstate.New[Ledger]("ledger", raftstate.Commands{"post": Post{}})

	errOverdrawn = raftstate.NewRejection("overdrawn", "the balance is too low")
	errOverflow  = raftstate.NewRejection("overflow", "the balance would not fit in 64 bits")
)

// Ledger is the state of one shard.
type Ledger struct{ Balances raftstate.Map[string, int64] }

// Post changes a balance, and returns the new one.
type Post struct {
	Account string
	Amount  int64
}

// Apply adds the amount to the account, unless the balance would overflow or become negative.
func (c Post) Apply(l *Ledger, _ *raftstate.Tx) (int64, error) {
	balance, _ := l.Balances.Get(c.Account)
	balance += c.Amount
	if balance < 0 && c.Amount > 0 {
		return 0, errOverflow
	} else if balance < 0 {
		return 0, errOverdrawn
	}
	l.Balances.Set(c.Account, balance)
	return balance, nil
}

var accountNamePattern = regexp.MustCompile(`^[\w.@-]{1,64}$`)

// newHandler returns the service's HTTP handler: the accounts for clients, and the routes for the
// operator, who has the token.
func newHandler(f *fleet.Fleet[Ledger], token string) http.Handler {
	// serve runs do on this host's replica of the account's shard. If that replica cannot serve,
	// Route has answered the request, with a redirect or an error.
	serve := func(w http.ResponseWriter, r *http.Request, do func(context.Context, *raftstate.Replica[Ledger]) (int64, error)) {
		if !accountNamePattern.MatchString(r.PathValue("name")) {
			http.Error(w, "the name of an account has 1 to 64 of the characters A-Z a-z 0-9 _ . @ -", http.StatusBadRequest)
		} else if shard := f.Route(w, r, r.PathValue("name")); shard != nil {
			ctx, cancel := context.WithTimeout(r.Context(), 2*time.Second) // The client may find a better host.
			defer cancel()
			balance, err := do(ctx, shard)
			writeBalanceOrError(w, balance, err)
		}
	}
	mux := http.NewServeMux()
	mux.HandleFunc("GET /accounts/{name...}", func(w http.ResponseWriter, r *http.Request) {
		serve(w, r, func(ctx context.Context, shard *raftstate.Replica[Ledger]) (int64, error) {
			l, err := shard.Read(ctx)
			balance, _ := l.Balances.Get(r.PathValue("name"))
			return balance, err
		})
	})
	mux.HandleFunc("POST /accounts/{name...}", func(w http.ResponseWriter, r *http.Request) {
		name, key := r.PathValue("name"), r.FormValue("key")
		if amount, err := strconv.ParseInt(r.FormValue("amount"), 10, 64); err != nil {
			http.Error(w, "pass amount, a whole number of up to 64 bits, as in ?amount=-5&key=order-17", http.StatusBadRequest)
		} else if key == "" || len(key) > 256 {
			http.Error(w, "pass key, 1 to 256 bytes that you repeat in every retry, as in ?amount=-5&key=order-17", http.StatusBadRequest)
		} else {
			serve(w, r, func(ctx context.Context, shard *raftstate.Replica[Ledger]) (int64, error) {
				// For 24 hours, a retry with the same key gets the first result and posts nothing.
				return raftstate.CallOnce(ctx, shard, name+"/"+key, 24*time.Hour, Post{name, amount})
			})
		}
	})
	f.Mount(mux, token)
	return mux
}

// writeBalanceOrError answers a client with a balance, or with an error whose status says whether
// to retry.
func writeBalanceOrError(w http.ResponseWriter, balance int64, err error) {
	switch {
	case errors.Is(err, raftstate.ErrRejected):
		http.Error(w, err.Error(), http.StatusConflict)
	case err != nil:
		http.Error(w, "repeat the same request: "+err.Error(), http.StatusServiceUnavailable)
	default:
		fmt.Fprintln(w, balance)
	}
}

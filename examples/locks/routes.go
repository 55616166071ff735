package main

import (
	"cmp"
	"context"
	"crypto/subtle"
	"encoding/json"
	"errors"
	"io"
	"net/http"
	"net/url"
	"strconv"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/hashicorp/raft/raftadmin"
	"github.com/hashicorp/raft/raftstate"
)

const (
	maxTTL      = time.Minute
	maxName     = 1 << 10
	maxText     = 64 << 10
	callTimeout = 5 * time.Second // Without a majority a call would wait for ever.
	keepKeys    = 5 * time.Minute
)

// An api answers the requests of the service's clients.
type api struct {
	replica  *raftstate.Replica[State]
	stopping context.Context // The context ends the watches when the server shuts down.
}

func routes(stopping context.Context, replica *raftstate.Replica[State], adminToken string) http.Handler {
	a, mux := api{replica, stopping}, http.NewServeMux()
	handle := func(pattern string, h handler) { mux.Handle(pattern, h) }
	handle("POST /sessions", func(r *request) (any, error) {
		return a.call(r, Open{r.text(r.query.Get("owner")), r.ttl()})
	})
	handle("PUT /sessions/{session}", func(r *request) (any, error) {
		return a.renew(r, KeepAlive{r.number("session")})
	})
	handle("DELETE /sessions/{session}", func(r *request) (any, error) {
		return a.call(r, Close{r.number("session")})
	})

	handle("POST /locks/{name...}", func(r *request) (any, error) {
		if r.query.Has("session") {
			return a.awaitTurn(r, Enqueue{r.name(), r.number("session")})
		}
		return a.call(r, Acquire{r.name(), r.text(r.query.Get("owner")), r.ttl()})
	})
	handle("PUT /locks/{name...}", func(r *request) (any, error) {
		return a.renew(r, Renew{r.name(), r.number("token"), r.ttl()})
	})
	handle("DELETE /locks/{name...}", func(r *request) (any, error) {
		if r.query.Has("session") {
			return a.call(r, Withdraw{r.name(), r.number("session")})
		}
		return a.call(r, Release{r.name(), r.number("token")})
	})
	handle("GET /locks/{name...}", func(r *request) (any, error) {
		if r.query.Has("while") {
			if err := a.awaitOtherToken(r, r.name(), r.number("while")); err != nil {
				return nil, err
			}
		}
		s, err := a.read(r.Context())
		lease, _ := s.Leases.Get(r.name())
		return lease, err
	})

	handle("PUT /keys/{name...}", func(r *request) (any, error) {
		put := Put{Key: r.name(), Value: r.text(r.body)}
		if r.query.Has("session") {
			put.Session = r.number("session")
			r.require(put.Session != 0, "no session has the ID 0")
		}
		return a.call(r, put)
	})
	handle("DELETE /keys/{name...}", func(r *request) (any, error) { return a.call(r, Delete{r.name()}) })
	handle("GET /keys/{name...}", func(r *request) (any, error) {
		s, err := a.read(r.Context())
		if key, ok := s.Keys.Get(r.name()); ok {
			return key, nil
		}
		return nil, cmp.Or(err, errNoKey)
	})

	mux.Handle("GET /watch/keys/{prefix...}", a.stream(keysOf))
	mux.Handle("GET /watch/locks/{prefix...}", a.stream(leasesOf))
	mux.Handle("/raft/", &raftadmin.Handler{Raft: replica.Node.Raft, Authorize: func(r *http.Request) error {
		if adminToken == "" || subtle.ConstantTimeCompare([]byte(r.Header.Get("Authorization")), []byte("Bearer "+adminToken)) != 1 {
			return errors.New("this request needs the token that the server has in LOCKS_ADMIN_TOKEN")
		}
		return nil
	}})
	return verbatim(mux)
}

// verbatim escapes those parts of a path that a ServeMux would clean away. Otherwise it redirects a
// request for the key "/a" or "b/../a" to the key "a".
func verbatim(mux *http.ServeMux) http.HandlerFunc {
	escaper := strings.NewReplacer("//", "/%2F", "/.", "/%2E")
	return func(w http.ResponseWriter, r *http.Request) {
		r = r.Clone(r.Context())
		r.URL.RawPath = escaper.Replace(r.URL.EscapedPath())
		mux.ServeHTTP(w, r)
	}
}

// call applies a command, unless one of the request's arguments was bad.
func (a api) call[R any](r *request, command raftstate.Command[State, R]) (result R, err error) {
	if r.err != nil {
		return result, r.err
	}
	ctx, cancel := context.WithTimeout(r.Context(), callTimeout)
	defer cancel()
	upgrade(ctx, a.replica)
	if key := r.Header.Get("Idempotency-Key"); key != "" {
		return raftstate.CallOnce(ctx, a.replica, key, keepKeys, command)
	}
	return raftstate.Call(ctx, a.replica, command)
}

// renew is like call, but always applies the command. A stored answer would report a renewal that
// has not happened.
func (a api) renew[R any](r *request, command raftstate.Command[State, R]) (R, error) {
	r.Header.Del("Idempotency-Key")
	return a.call(r, command)
}

// upgrade tries to raise a state of version 0, as that of a new cluster or an old backup is. While
// a server is old or silent that fails, and the commands of version 0 go on as they were.
func upgrade(ctx context.Context, replica *raftstate.Replica[State]) {
	if !replica.Local().IsUpgraded {
		_, _ = raftstate.Call(ctx, replica, Upgrade{})
	}
}

func (a api) read(ctx context.Context) (State, error) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	return a.replica.Read(ctx)
}

// A request parses its arguments, and remembers the first bad one.
type request struct {
	*http.Request
	query url.Values
	body  string
	err   error
}

func (r *request) require(ok bool, rule string) {
	if !ok && r.err == nil {
		r.err = errors.New("bad request: " + rule)
	}
}

func (r *request) text(s string) string {
	r.require(len(s) <= maxText && utf8.ValidString(s) && !strings.Contains(s, "\x00"), "text must be UTF-8 of up to 64 KiB, without NUL")
	return s
}

func (r *request) name() string {
	r.require(r.PathValue("name") != "", "the name is missing")
	r.require(len(r.PathValue("name")) <= maxName, "a name may have up to 1 KiB")
	return r.text(r.PathValue("name"))
}

func (r *request) number(parameter string) uint64 {
	n, err := strconv.ParseUint(cmp.Or(r.PathValue(parameter), r.query.Get(parameter)), 10, 64)
	r.require(err == nil, parameter+" must be a number")
	return n
}

func (r *request) ttl() time.Duration {
	ttl, err := time.ParseDuration(r.query.Get("ttl"))
	r.require(err == nil && ttl > 0 && ttl <= maxTTL, "ttl must be a duration such as 10s, and at most "+maxTTL.String())
	return ttl
}

// A handler answers a request with JSON, or with the status that fits its error.
type handler func(*request) (any, error)

func (h handler) ServeHTTP(w http.ResponseWriter, httpRequest *http.Request) {
	// FormValue would skip a bad parameter, and would store a multipart body of any size.
	query, errQuery := url.ParseQuery(httpRequest.URL.RawQuery)
	body, errBody := io.ReadAll(http.MaxBytesReader(w, httpRequest.Body, maxText))
	r := &request{Request: httpRequest, query: query, body: string(body)}
	r.require(errQuery == nil, "the query is malformed")
	r.require(errBody == nil, "the body must be complete, and may have up to 64 KiB")
	switch result, err := h(r); {
	case r.err != nil:
		http.Error(w, r.err.Error(), http.StatusBadRequest)
	case err == nil:
		w.Header().Set("Content-Type", "application/json")
		_ = json.NewEncoder(w).Encode(result) // An error means that the client has gone.
	case errors.Is(err, errNoSession), errors.Is(err, errNoKey):
		http.Error(w, err.Error(), http.StatusNotFound)
	case errors.Is(err, raftstate.ErrRejected), errors.Is(err, errNoClaim):
		http.Error(w, err.Error(), http.StatusConflict)
	default:
		http.Error(w, err.Error(), http.StatusServiceUnavailable)
	}
}

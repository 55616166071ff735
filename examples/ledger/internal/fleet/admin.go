package fleet

import (
	"cmp"
	"context"
	"crypto/subtle"
	_ "embed"
	"encoding/json"
	"errors"
	"fmt"
	"html/template"
	"net/http"
	"strconv"
	"strings"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/raftadmin"
)

//go:embed page.html
var pageSource string

//go:embed procedures.html
var proceduresSource string

var statusPageTemplate = template.Must(template.New("page").Funcs(template.FuncMap{
	"number": func(shard string) string { number, _, _ := strings.Cut(shard, "-"); return number },
}).Parse(pageSource + proceduresSource))

// statusPageData is the input of the template of the operator's status page, /fleet/. Directory
// names the Raft group that replicates the fleet's list of hosts and shards.
type statusPageData struct {
	*Report
	Directory string // The name of the directory's group.
	IsPaused  bool   // The page does not reload itself, so that commands can be copied from it.
}

// operatorCallTimeout ends an operator's call that waits in vain.
const operatorCallTimeout = 5 * time.Minute

// Mount adds the operator's routes to mux. All that change something or reveal data need the header
// "Authorization: Bearer TOKEN". An empty token allows none of these.
//
//	GET    /fleet/                the page
//	GET    /fleet/report          the Report, as JSON
//	POST   /fleet/init            Init
//	POST   /fleet/retire/HOST     SetRetired; DELETE undoes that
//	POST   /fleet/discard/GROUP   Discard; the query may have force=true
//	POST   /fleet/refound/SHARD   Refound
//	       /raft/                 the routes for raftctl
func (f *Fleet[S]) Mount(mux *http.ServeMux, token string) {
	authorize := func(r *http.Request) error {
		if token == "" || subtle.ConstantTimeCompare([]byte(r.Header.Get("Authorization")), []byte("Bearer "+token)) == 0 {
			return errors.New(`send the operator's token in the header "Authorization: Bearer TOKEN"`)
		}
		return nil
	}
	mux.Handle("/raft/", &raftadmin.HostHandler{Host: f.Host, Authorize: authorize})

	setRetired := func(ctx context.Context, r *http.Request) error {
		return f.SetRetired(ctx, raft.ServerID(r.PathValue("host")), r.Method == http.MethodPost)
	}
	for pattern, call := range map[string]operatorCall{
		"POST /fleet/init":            func(ctx context.Context, _ *http.Request) error { return f.Init(ctx) },
		"POST /fleet/retire/{host}":   setRetired,
		"DELETE /fleet/retire/{host}": setRetired,
		"POST /fleet/refound/{shard}": func(ctx context.Context, r *http.Request) error { return f.Refound(ctx, r.PathValue("shard")) },
		"POST /fleet/discard/{group}": func(ctx context.Context, r *http.Request) error {
			force, err := strconv.ParseBool(cmp.Or(r.FormValue("force"), "false"))
			if err != nil {
				return badArgumentErrorf("force must be true or false")
			}
			return f.Discard(ctx, r.PathValue("group"), force)
		},
	} {
		mux.Handle(pattern, call.authorizedHandler(authorize))
	}

	report := f.newSharedReporter()
	mux.HandleFunc("GET /fleet/{$}", func(w http.ResponseWriter, r *http.Request) {
		// An error means that the client is gone.
		_ = statusPageTemplate.Execute(w, statusPageData{report(), f.directoryGroup, r.URL.Query().Has("paused")})
	})
	mux.HandleFunc("GET /fleet/report", func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Type", "application/json")
		_ = json.NewEncoder(w).Encode(report())
	})
}

// newSharedReporter returns a function that calls Fleet.Report, one call at a time. Concurrent
// callers share a report only if it began after their own calls, so no report is stale.
func (f *Fleet[S]) newSharedReporter() func() *Report {
	var last *Report
	var began time.Time
	lock := make(chan none, 1)
	return func() *Report {
		called := time.Now()
		lock <- none{}
		defer func() { <-lock }()
		if !began.After(called) {
			began, last = time.Now(), f.Report(context.Background())
		}
		return last
	}
}

// An operatorCall carries out an operator's HTTP request that changes the fleet.
type operatorCall func(context.Context, *http.Request) error

// authorizedHandler returns a handler that makes the call if authorize accepts the request, and
// turns the call's error into an HTTP status.
func (call operatorCall) authorizedHandler(authorize func(*http.Request) error) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		if err := authorize(r); err != nil {
			w.Header().Set("WWW-Authenticate", "Bearer")
			http.Error(w, err.Error(), http.StatusUnauthorized)
			return
		}
		ctx, cancel := context.WithTimeout(r.Context(), operatorCallTimeout)
		defer cancel()
		var callErr *operatorCallError
		switch err := call(ctx, r); {
		case errors.As(err, &callErr):
			http.Error(w, err.Error(), callErr.httpStatus)
		case err != nil:
			http.Error(w, err.Error(), http.StatusServiceUnavailable)
		default:
			fmt.Fprintln(w, "ok")
		}
	}
}

package raftadmin

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/hostcall"
	"github.com/hashicorp/raft/internal/private"
	"github.com/hashicorp/raft/raftgroups"
)

// HostHandler is the [Handler] for a host of many groups. Mount it at any path that ends in a
// slash:
//
//	admin := &raftadmin.HostHandler{Host: host}
//	http.Handle("GET /raft/", admin)
//	http.Handle("POST /raft/", admin)
//
// The routes below that path are:
//
//	GET               the status page, with the verdict on all hosts and links to the groups
//	GET  hosts        the verdict on all hosts as JSON, as raftctl status -json prints it
//	GET  status       this host's [raftgroups.Status] as JSON
//	GET  metrics      this host's metrics for Prometheus
//	GET  ready        200 if this host has its groups and they serve, otherwise 503
//	POST drain        drains any host: a form with id=ID, or with undo=ID to end the drain
//	groups/NAME/…     the routes of a Handler for one group; NAME is escaped as by [url.PathEscape]
//	groups-hex/HEX/…  the same with the name in hexadecimal, for names such as ".." or "a/b" that proxies rewrite
//
// The first five routes are public, and reveal the names of the groups. Concurrent requests share
// one survey of the hosts, so use one HostHandler for all requests, and don't copy it.
type HostHandler struct {
	Host *raftgroups.Host

	// Authorize returns nil if a request may download or replace a group's data, or change the
	// group's members or leader. The request's PathValue("group") names the group. For a request to
	// drain a host, Authorize is called once for each of that host's groups, and every call must
	// return nil. If the host has no groups, Authorize is called with the empty name.
	Authorize func(*http.Request) error

	// Anyone can ask for these, and each takes memory for all groups.
	page       sharedWork[hostPage]
	reportJSON sharedWork[[]byte]
	survey     sharedWork[hostsSurvey]
}

// hostRoutes returns the routes of a whole host. One that is not public must call authorizeAll itself.
func hostRoutes() []route[*HostHandler] {
	return []route[*HostHandler]{
		{"", http.MethodGet, true, (*HostHandler).statusPage},
		{"hosts", http.MethodGet, true, (*HostHandler).hosts},
		{"status", http.MethodGet, true, (*HostHandler).status},
		{"ready", http.MethodGet, true, (*HostHandler).ready},
		{"metrics", http.MethodGet, true, (*HostHandler).metrics},
		{"drain", http.MethodPost, false, (*HostHandler).drain},
	}
}

// ServeHTTP selects the route by the last elements of the path, so the handler works wherever it is
// mounted.
func (h *HostHandler) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	if _, isOfGroup := groupIn(r.URL.EscapedPath()); isOfGroup { // a group may be named like a route
		h.serve(w, r)
		return
	}
	protected := append(protectedRoutes(routes()), protectedRoutes(hostRoutes())...)
	if r, ok := correctSlash(w, r, protected); ok {
		h.serve(w, r)
	}
}

func (h *HostHandler) serve(w http.ResponseWriter, r *http.Request) {
	if group, isFound := groupIn(r.URL.EscapedPath()); isFound {
		h.serveGroup(w, r, group)
	} else {
		serve(h, hostRoutes(), w, r)
	}
}

func (*HostHandler) serveUnknown(w http.ResponseWriter, r *http.Request) {
	if r.Method != http.MethodGet && r.Method != http.MethodHead {
		w.Header().Set("Allow", http.MethodGet)
		http.Error(w, "changes apply to one group: send them to groups/NAME/", http.StatusMethodNotAllowed)
		return
	}
	w.Header().Set("Cache-Control", "no-store")
	http.Error(w, "no such route: a host serves hosts, status, ready, metrics, drain and groups/NAME/", http.StatusNotFound)
}

// serveProtected leaves it to next to call authorizeAll, because the request's body decides which
// groups are concerned.
func (*HostHandler) serveProtected(w http.ResponseWriter, r *http.Request, next http.HandlerFunc) {
	watchClient(w, r, next)
}

func (h *HostHandler) statusPage(w http.ResponseWriter, r *http.Request) {
	servePage(w, hostTemplate, h.page.do(r.Context(), func(ctx context.Context) hostPage { return h.newPage(h.report(ctx)) }))
}

func (h *HostHandler) hosts(w http.ResponseWriter, r *http.Request) {
	beginJSON(w)
	_, _ = w.Write(h.reportJSON.do(r.Context(), h.encodeReport)) // fails only if the client has disconnected
}

func (h *HostHandler) status(w http.ResponseWriter, _ *http.Request) { serveJSON(w, h.Host.Status()) }

func (h *HostHandler) metrics(w http.ResponseWriter, _ *http.Request) {
	status := h.Host.Status()
	serveMetrics(w, hostMetricsText(&status, summarizeGroups(h.Host))+totalsText(private.TotalsOfHost(h.Host)))
}

// address returns this host's Raft address, as the list from which a survey of all hosts starts.
func (h *HostHandler) address() []raft.ServerAddress {
	return []raft.ServerAddress{raft.ServerAddress(h.Host.Address())}
}

func (h *HostHandler) report(ctx context.Context) *hostsReport {
	call, far := h.caller()
	return collectHosts(ctx, far, call, h.address())
}

func (h *HostHandler) encodeReport(ctx context.Context) []byte {
	var encoded bytes.Buffer
	writeJSON(&encoded, h.report(ctx))
	return encoded.Bytes()
}

// caller returns a Caller that uses this host's connections, and the distance that the answers to
// its calls show.
func (h *HostHandler) caller() (hostcall.Caller, *distance) {
	// A host that shares no group with this one is known only after a first request.
	call, far := hostcall.CallerOf(h.Host), &distance{trips: 2 * handlerTrips}
	return func(ctx context.Context, target raft.ServerAddress, req hostcall.Request) (hostcall.Page, error) {
		page, err := call(ctx, target, req)
		far.note(page.RoundTrip)
		return page, err
	}, far
}

func (h *HostHandler) serveGroup(w http.ResponseWriter, r *http.Request, group string) {
	node := h.Host.Node(group)
	if node == nil {
		http.Error(w, explainAbsence(h.Host, group), http.StatusNotFound)
		return
	}
	serve(&Handler{Raft: node.Raft, Authorize: h.Authorize, group: group}, routes(), w, forGroup(r, group))
}

// forGroup returns a copy of a request whose PathValue names a group.
func forGroup(r *http.Request, group string) *http.Request {
	r = r.Clone(r.Context())
	r.SetPathValue("group", group)
	return r
}

// drain serves a request to drain a host, or to undo a drain. It does not wait for the leadership
// transfers.
func (h *HostHandler) drain(w http.ResponseWriter, r *http.Request) {
	body, err := readFormText(w, r)
	if err != nil {
		serveError(w, err, http.StatusBadRequest)
		return
	}
	form, err := url.ParseQuery(body)
	id := raft.ServerID(form.Get("id") + form.Get("undo"))
	if err != nil || len(form) != 1 || id == "" {
		http.Error(w, "the body must be a form with id=ID, or with undo=ID", http.StatusBadRequest)
		return
	}
	survey := h.survey.do(r.Context(), h.surveyHosts)
	target, err := survey.find(id)
	if err := h.authorizeAll(r, body, target.Replicas); err != nil {
		serveError(w, err, http.StatusForbidden)
		return
	}
	if err != nil {
		serveError(w, err, http.StatusConflict)
		return
	}
	ctx, cancel := survey.far.withTimeout(r.Context(), statusTimeout)
	defer cancel()
	respond(w, drainSuccess, askToDrain(ctx, survey.call, target.Asked, form.Has("undo")))
}

// hostsSurvey has the answers of all hosts, and the means to ask them again.
type hostsSurvey struct {
	answers []hostcall.Answer
	call    hostcall.Caller
	far     *distance
}

func (h *HostHandler) surveyHosts(ctx context.Context) hostsSurvey {
	call, far := h.caller()
	answers, r := surveyInTime(ctx, far, call, h.address()), new(hostsReport)
	for _, name := range hostcall.Groups(answers) {
		r.Groups = append(r.Groups, judgeGroup(name, answersOn(name, answers, nil), time.Now()))
	}
	return hostsSurvey{r.withoutOldMachines(answers), call, far}
}

// find returns the answer of the host with the given ID.
func (s hostsSurvey) find(id raft.ServerID) (hostcall.Answer, error) {
	i := slices.IndexFunc(s.answers, func(a hostcall.Answer) bool { return a.ID == id })
	if i < 0 {
		return hostcall.Answer{}, errors.New("no host with that ID answers: see raftctl status")
	}
	return s.answers[i], nil
}

// authorizeAll calls Authorize once for each of a host's groups. Each call gets its own reader for
// the request's body.
func (h *HostHandler) authorizeAll(r *http.Request, body string, replicas []hostcall.Replica) error {
	if len(replicas) == 0 {
		replicas = make([]hostcall.Replica, 1)
	}
	for _, replica := range replicas {
		each := forGroup(r, string(replica.Group))
		each.Body = io.NopCloser(strings.NewReader(body))
		if err := (&Handler{Authorize: h.Authorize}).authorize(each); err != nil {
			return fmt.Errorf("group %q: %w", replica.Group, err)
		}
	}
	return nil
}

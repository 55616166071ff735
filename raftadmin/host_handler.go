package raftadmin

import (
	"fmt"
	"net/http"
	"strings"

	"github.com/hashicorp/raft/raftgroups"
)

// HostHandler is the [Handler] for a host of many groups. Mount it at any path that ends in a slash:
//
//	http.Handle("/raft/", &raftadmin.HostHandler{Host: host})
//
// The routes below that path are:
//
//	GET            the host's status page, with links to the groups
//	GET  status    the [raftgroups.Status] as JSON
//	GET  metrics   the host's metrics for Prometheus
//	groups/NAME/…  the routes of a Handler for one group; NAME is escaped as by [url.PathEscape]
//	groups-hex/HEX/…  the same with the name in hexadecimal, for names such as ".." or "a/b" that proxies rewrite
//
// The host's own routes are public, and reveal the names of the groups.
type HostHandler struct {
	Host *raftgroups.Host

	// Authorize returns nil if a request may download or replace a group's data, or change its members or leader.
	// PathValue("group") of the request names the group.
	Authorize func(*http.Request) error
}

// ServeHTTP selects the route by the last elements of the path, so the handler works wherever it is mounted.
func (h *HostHandler) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	if group, isFound := groupIn(r.URL.EscapedPath()); isFound {
		h.serveGroup(w, r, group)
		return
	}
	if r.Method != http.MethodGet && r.Method != http.MethodHead {
		w.Header().Set("Allow", http.MethodGet)
		http.Error(w, "changes apply to one group: send them to groups/NAME/", http.StatusMethodNotAllowed)
		return
	}
	w.Header().Set("Cache-Control", "no-store")
	switch r.URL.Path[strings.LastIndexByte(r.URL.Path, '/')+1:] {
	case "":
		servePage(w, hostTemplate, newHostPage(h.Host.Status(), h.Host.Groups()))
	case "status":
		serveJSON(w, h.Host.Status())
	case "metrics":
		status := h.Host.Status()
		serveMetrics(w, hostMetricsText(&status))
	default:
		http.Error(w, "a host has status, metrics and groups/NAME/", http.StatusNotFound)
	}
}

func (h *HostHandler) serveGroup(w http.ResponseWriter, r *http.Request, group string) {
	node := h.Host.Node(group)
	if node == nil {
		http.Error(w, fmt.Sprintf("the group %q does not run on this host", group), http.StatusNotFound)
		return
	}
	r = r.Clone(r.Context())
	r.SetPathValue("group", group)
	(&Handler{Raft: node.Raft, Authorize: h.Authorize, group: group}).ServeHTTP(w, r)
}

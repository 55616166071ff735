package raftadmin

import (
	"net/http"
	"slices"
	"strings"
)

// This file handles a slash after the name of a route. A handler does not know where it is mounted,
// so it takes any path that ends in a slash for that of the status page. But a probe or a script
// would take the page's 200 for success.
//
// So ready/ answers as ready does, and a protected route with a trailing slash gets 404. A client
// that asks for HTML, as a browser does, gets the status page there instead, and so does any client
// if the router's Request.Pattern shows that the handler is mounted there.

// correctSlash returns the request to serve in place of r, or false if it has refused r. It turns a
// probe's ready/ into ready. A protected route with a slash is refused rather than served, because
// a proxy or a middleware may guard only its exact path.
func correctSlash(w http.ResponseWriter, r *http.Request, protected []string) (*http.Request, bool) {
	path := strings.TrimRight(r.URL.Path, "/")
	switch name := lastElement(path); {
	case path == r.URL.Path || asksForPage(r) || isMount(r.Pattern, path):
	case name == "ready":
		r = r.Clone(r.Context())
		r.URL.Path, r.URL.RawPath = path, strings.TrimRight(r.URL.RawPath, "/")
	case slices.Contains(protected, name):
		http.Error(w, "no such route: leave out the slash after "+name, http.StatusNotFound)
		return nil, false
	}
	return r, true
}

// asksForPage reports whether a request is a browser's for a page. Java's HttpURLConnection asks
// for HTML by default.
func asksForPage(r *http.Request) bool {
	return strings.Contains(r.Header.Get("Accept"), "text/html") && !strings.Contains(r.UserAgent(), "Java/")
}

// isMount reports whether a router's pattern, such as "GET /backup/" or "/backup/*", shows that the
// handler is mounted at path. Not all routers set a pattern, and path may have lost a prefix.
func isMount(pattern, path string) bool {
	var mount string
	switch rest := lastElement(pattern); {
	case rest == "" || rest == "*" || strings.HasSuffix(rest, "...}"):
		mount = strings.TrimSuffix(pattern, "/"+rest)
	case rest != "ready":
		// chi names a mount without its slash. So it does a single route that StripSlashes has
		// led to, and a probe must not be misled for the sake of a mount.
		mount = pattern
	}
	return lastElement(mount) == lastElement(path) && strings.Count(path, "/") <= strings.Count(mount, "/")
}

// lastElement returns what follows the last slash of a path.
func lastElement(path string) string { return path[strings.LastIndexByte(path, '/')+1:] }

package raftadmin

import (
	"errors"
	"io"
	"net/http"
	"net/url"
	"strings"
)

// This file keeps the pages of other sites from using a browser's credentials for the protected routes.

var errUnknownSite = errors.New("a cross-origin request is refused, and this browser does not say where its request comes from")

// checkSite returns an error if a page of another site may have made a browser send the request.
func checkSite(r *http.Request) error {
	asPost := *r
	asPost.Method = http.MethodPost // the check lets every GET pass, but a backup takes a snapshot
	if err := http.NewCrossOriginProtection().Check(&asPost); err != nil {
		return err
	}
	if r.Method != http.MethodGet || r.Header.Get("Sec-Fetch-Site") != "" || r.Header.Get("Origin") != "" || !isBrowser(r) {
		return nil
	}
	// A GET to a host without TLS has neither header. A page can leave the Referer out, but can't forge it.
	if referer, err := url.Parse(r.Referer()); err != nil || referer.Host == "" || referer.Host != r.Host {
		return errUnknownSite
	}
	return nil
}

// isBrowser looks at headers that a page can't change for another site. Only PowerShell has a browser's name and shows no pages.
func isBrowser(r *http.Request) bool {
	return strings.HasPrefix(r.UserAgent(), "Mozilla/") && !strings.Contains(r.UserAgent(), "PowerShell/") ||
		r.Referer() != "" || r.Header.Get("Upgrade-Insecure-Requests") != ""
}

// offerLink refuses a backup with a page for an operator who has typed its URL. The link on it sends the Referer.
func offerLink(w http.ResponseWriter) {
	w.Header().Set("Content-Type", "text/html; charset=utf-8")
	w.Header().Set("Content-Security-Policy", "default-src 'none'; frame-ancestors 'none'")
	w.Header().Set("Referrer-Policy", "same-origin")
	w.WriteHeader(http.StatusForbidden)
	_, _ = io.WriteString(w, `<!doctype html><title>Backup</title><p>No backup is made yet: `+errUnknownSite.Error()+`.
<p><a href="backup">Download a backup</a>. If this page returns, as behind a proxy that changes the Host, use raftctl backup.
`)
}

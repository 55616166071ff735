package raftadmin

import (
	"errors"
	"io"
	"net/http"
	"net/url"
	"strings"
)

// This file protects against cross-site request forgery. A page on another site must not be able to
// call the protected routes with the credentials stored in the operator's browser.

var errUnknownSite = errors.New("cross-origin requests are refused, and this browser does not say where its request comes from")

// checkSite returns an error if a page of another site may have made a browser send the request.
func checkSite(r *http.Request) error {
	asPost := *r
	// CrossOriginProtection allows every GET, but GET backup has an effect: it takes a snapshot.
	asPost.Method = http.MethodPost
	if err := http.NewCrossOriginProtection().Check(&asPost); err != nil {
		return err
	}
	if r.Method != http.MethodGet || r.Header.Get("Sec-Fetch-Site") != "" || r.Header.Get("Origin") != "" || !isBrowser(r) {
		return nil
	}
	// Without TLS, a browser's GET has neither Sec-Fetch-Site nor Origin, so the Referer header is
	// checked instead. A page can omit the Referer, but can't forge it.
	if referer, err := url.Parse(r.Referer()); err != nil || referer.Host == "" || referer.Host != r.Host {
		return errUnknownSite
	}
	return nil
}

// isBrowser reports whether a request comes from a browser, judging by headers that a page of
// another site can't change. PowerShell is excluded: its User-Agent looks like a browser's, but it
// runs no pages.
func isBrowser(r *http.Request) bool {
	return strings.HasPrefix(r.UserAgent(), "Mozilla/") && !strings.Contains(r.UserAgent(), "PowerShell/") ||
		r.Referer() != "" || r.Header.Get("Upgrade-Insecure-Requests") != ""
}

// offerLink answers an operator who has typed the backup's URL into a browser. It serves a page
// with a link to the same URL, because a click on the link sends the Referer that checkSite needs.
func offerLink(w http.ResponseWriter) {
	w.Header().Set("Content-Type", "text/html; charset=utf-8")
	w.Header().Set("Content-Security-Policy", "default-src 'none'; frame-ancestors 'none'")
	w.Header().Set("Referrer-Policy", "same-origin")
	w.WriteHeader(http.StatusForbidden)
	_, _ = io.WriteString(w, `<!doctype html><title>Backup</title><p>No backup was made yet: `+errUnknownSite.Error()+`.
<p><a href="backup">Download a backup</a>. If the link shows this page again, a proxy may be changing the Host header: use raftctl backup.
`)
}

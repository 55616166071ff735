package raftadmin

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/http/httptrace"
	"net/url"
)

// This file keeps credentials from crossing the network in the clear because somebody has typed
// http:// for https://.
//
// Before raftctl sends a token or a password to such a URL, it asks for metrics once without them.
// It gives up if the port speaks only TLS, or redirects to the same URL with https://.

// checkPlain returns an error if a request to target would carry credentials without TLS, unless the
// server has shown that it means to speak plain HTTP.
func (c *httpClient) checkPlain(ctx context.Context, target *url.URL) error {
	if target.Scheme != "http" || c.token == "" && target.User == nil {
		return nil
	}
	if _, ok := c.plainHosts.Load(target.Host); ok {
		return nil
	}
	anonymous := *target.ResolveReference(&url.URL{Path: "metrics"}) // the cheapest route
	anonymous.User = nil
	resp, err := c.peek(ctx, &anonymous)
	if err != nil { // some TLS ports just hang up
		return err
	}
	if redirectsToTLS(resp) || mayBeOfTLSPort(resp) && !c.lacksTLS(ctx, anonymous) {
		return fmt.Errorf("%s: %s: the server seems to expect TLS, so it has got no credentials: begin the URL with https://", target.Redacted(), resp.Status)
	}
	c.plainHosts.Store(target.Host, nil)
	return nil
}

// redirectsToTLS reports whether a server sends its client to the same page by HTTPS, and not to a login.
func redirectsToTLS(resp *http.Response) bool {
	from := resp.Request.URL
	to, err := resp.Location()
	return err == nil && to.Scheme == "https" && to.Hostname() == from.Hostname() && to.JoinPath("/").Path == from.JoinPath("/").Path
}

// mayBeOfTLSPort reports whether a response may be how a TLS port, or a proxy before one, refuses plain HTTP.
func mayBeOfTLSPort(resp *http.Response) bool {
	const plainToTLSPort = 497 // in nginx
	return resp.StatusCode == http.StatusBadRequest || resp.StatusCode == http.StatusUpgradeRequired || resp.StatusCode >= plainToTLSPort
}

// lacksTLS reports whether the port of an http:// URL answers a TLS handshake with plain HTTP.
func (c *httpClient) lacksTLS(ctx context.Context, target url.URL) bool {
	target.Scheme, target.Host = "https", net.JoinHostPort(target.Hostname(), cmp.Or(target.Port(), "80"))
	_, err := c.peek(ctx, &target)
	return errors.Is(err, http.ErrSchemeMismatch)
}

// peek gets a page, and returns the response without its body.
func (c *httpClient) peek(ctx context.Context, target *url.URL) (*http.Response, error) {
	req, err := http.NewRequestWithContext(untraced{ctx}, http.MethodGet, target.String(), nil)
	if err != nil {
		return nil, err
	}
	resp, err := c.http.Do(req)
	if err != nil {
		return nil, err
	}
	_ = resp.Body.Close() // the status and the header are enough
	return resp, nil
}

// untraced is a context without its httptrace.ClientTrace, which waits for the answer to another request.
type untraced struct{ context.Context }

func (c untraced) Value(key any) any {
	value := c.Context.Value(key)
	if _, ok := value.(*httptrace.ClientTrace); ok {
		return nil
	}
	return value
}

package raftadmin

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"strings"
)

// httpClient reaches a cluster through the [Handler] of a server. It serves clusters that use another transport,
// such as gRPC, and operators who can't reach the Raft ports.
type httpClient struct {
	http     *http.Client
	token    string
	handlers []*url.URL
	chosen   *url.URL // the URL that delivered the latest status report; changes are sent there
}

func newHTTPClient(opts *options, handlers []string) (*httpClient, error) {
	transport := &http.Transport{Proxy: http.ProxyFromEnvironment}
	tls, err := opts.tls()
	if err == nil && tls != nil {
		transport.TLSClientConfig, err = tls.Config()
	}
	if err != nil {
		return nil, err
	}
	c := &httpClient{http: &http.Client{
		Transport: transport,
		// After a redirect, the 200 of a login page would pass for a successful change.
		CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
	}}
	if c.token, err = opts.token(); err != nil {
		return nil, err
	}
	for _, h := range handlers {
		u, err := url.Parse(h)
		if err != nil {
			return nil, err
		}
		if opts.group != "" {
			u = u.JoinPath(groupsPath, url.PathEscape(opts.group))
		}
		c.handlers = append(c.handlers, u)
	}
	return c, nil
}

// report fetches the cluster's status from all URLs at once, so that a hung server delays nothing, and returns
// the first that succeeds.
func (c *httpClient) report() (Report, error) {
	ctx, cancel := context.WithTimeout(context.Background(), 2*statusTimeout) // a handler itself may wait for statusTimeout
	defer cancel()
	type result struct {
		handler *url.URL
		report  Report
		err     error
	}
	results := make(chan result, len(c.handlers))
	for _, handler := range c.handlers {
		go func() {
			report, err := c.fetchReport(ctx, handler)
			results <- result{handler, report, err}
		}()
	}
	var failures []error
	for range c.handlers {
		r := <-results
		if r.err == nil {
			c.chosen = r.handler
			return r.report, nil
		}
		failures = append(failures, r.err)
	}
	return Report{}, errors.Join(failures...)
}

func (c *httpClient) fetchReport(ctx context.Context, handler *url.URL) (r Report, err error) {
	body, err := c.send(ctx, http.MethodGet, handler.JoinPath("status"), nil)
	if err == nil && (json.Unmarshal(body, &r) != nil || r.Health == "") {
		err = fmt.Errorf("the answer is not the status of a cluster: does the service have its raftadmin.Handler at %s? A HostHandler needs -group NAME", handler.Redacted())
	}
	return r, err
}

func (c *httpClient) apply(ctx context.Context, _ *Report, op operation) error {
	path, form := "members", url.Values{}
	switch op.kind {
	case opAdd:
		form.Set("add", string(op.id))
		form.Set("address", string(op.address))
	case opRemove:
		form.Set("remove", string(op.id))
	case opTransfer:
		path = "transfer"
		form.Set("id", string(op.id))
	}
	_, err := c.send(ctx, http.MethodPost, c.chosen.JoinPath(path), form)
	return err
}

// maxResponse limits the number of bytes read of a response.
const maxResponse = 16 << 20

// send makes one request and returns the body of the response. Any status other than 200 is an error.
func (c *httpClient) send(ctx context.Context, method string, target *url.URL, form url.Values) ([]byte, error) {
	req, err := http.NewRequestWithContext(ctx, method, target.String(), strings.NewReader(form.Encode()))
	if err != nil {
		return nil, err
	}
	if form != nil {
		req.Header.Set("Content-Type", formType)
	}
	if c.token != "" {
		req.Header.Set("Authorization", "Bearer "+c.token)
	}
	resp, err := c.http.Do(req)
	if err != nil {
		return nil, err
	}
	defer resp.Body.Close()
	body, err := io.ReadAll(io.LimitReader(resp.Body, maxResponse))
	if resp.StatusCode == http.StatusOK {
		return body, err
	}
	hint := ""
	if resp.StatusCode == http.StatusForbidden || resp.StatusCode == http.StatusUnauthorized {
		hint = " (pass credentials with -token-file or -tls)"
	}
	return nil, fmt.Errorf("%s: %s: %.1000s%s", target.Redacted(), resp.Status, bytes.TrimSpace(body), hint)
}

func (c *httpClient) close() { c.http.CloseIdleConnections() }

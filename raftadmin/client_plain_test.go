package raftadmin

import (
	"crypto/tls"
	"io"
	"log"
	"net"
	"net/http"
	"net/http/httptest"
	"net/url"
	"strings"
	"sync/atomic"
	"testing"
)

// spy is a listener that notes whether a connection has carried credentials in the clear.
type spy struct {
	net.Listener
	hasSeen atomic.Bool
}

func (s *spy) Accept() (net.Conn, error) {
	conn, err := s.Listener.Accept()
	return spiedConn{conn, s}, err
}

type spiedConn struct {
	net.Conn
	spy *spy
}

func (c spiedConn) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	if strings.Contains(string(p[:n]), "Authorization") {
		c.spy.hasSeen.Store(true)
	}
	return n, err
}

func TestCredentialsGoInTheClearOnlyToAPlainServer(t *testing.T) {
	status := func(code int) http.HandlerFunc {
		return func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(code) }
	}
	for name, tt := range map[string]struct {
		tls     *tls.Config
		handler http.HandlerFunc
		isSent  bool
	}{
		"TLS":        {tls: new(tls.Config)},
		"mutual TLS": {tls: &tls.Config{ClientAuth: tls.RequireAnyClientCert}},
		"hang-up":    {handler: func(http.ResponseWriter, *http.Request) { panic(http.ErrAbortHandler) }},
		"redirect to TLS": {handler: func(w http.ResponseWriter, r *http.Request) {
			http.Redirect(w, r, "https://127.0.0.1"+r.URL.Path, http.StatusPermanentRedirect)
		}},
		"redirect to a login":    {handler: http.RedirectHandler("https://127.0.0.1/login", http.StatusFound).ServeHTTP, isSent: true},
		"plain":                  {handler: status(http.StatusUnauthorized), isSent: true},
		"plain, and answers 400": {handler: status(http.StatusBadRequest), isSent: true},
	} {
		t.Run(name, func(t *testing.T) {
			server := httptest.NewUnstartedServer(tt.handler)
			wire := &spy{Listener: server.Listener}
			server.Listener, server.TLS, server.Config.ErrorLog = wire, tt.tls, log.New(io.Discard, "", 0)
			if tt.tls != nil {
				server.StartTLS()
			} else {
				server.Start()
			}
			defer server.Close()
			for token, user := range map[string]*url.Userinfo{"me": nil, "": url.UserPassword("ops", "me")} {
				c, err := newHTTPClient(new(options), nil)
				must(t, err)
				c.token = token
				_, err = c.send(t.Context(), http.MethodPost, &url.URL{Scheme: "http", User: user, Host: wire.Addr().String(), Path: "/raft/members"}, nil)
				if isSent := wire.hasSeen.Swap(false); isSent != tt.isSent || tt.tls != nil && !strings.Contains(err.Error(), "https://") {
					t.Errorf("with the token %q, credentials were sent: %t: %v", token, isSent, err)
				}
				c.close()
			}
		})
	}
}

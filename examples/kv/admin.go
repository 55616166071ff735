package main

import (
	"crypto/subtle"
	"errors"
	"fmt"
	"net"
	"net/http"
	"strings"
	"unicode"

	"github.com/hashicorp/raft/internal/phrase"
)

const (
	bearer        = "Bearer " // the prefix of the token in the Authorization header
	shortestToken = 16
)

// readToken returns the token in a file.
func readToken(path string) (string, error) {
	b, err := phrase.ReadHandwritten(path)
	if err != nil {
		return "", err
	}
	token := strings.TrimFunc(string(b), func(r rune) bool { return r <= ' ' || r == '\ufeff' || unicode.IsSpace(r) })
	if len(token) < shortestToken {
		return "", fmt.Errorf("the token must have at least %d characters", shortestToken)
	}
	if strings.ContainsFunc(token, func(r rune) bool { return r <= ' ' || r > '~' }) {
		return "", errors.New("the token must be one word of ASCII characters")
	}
	return token, nil
}

// admin wraps h, so that h runs only if the request is authorized to change the cluster.
func (s *service) admin(h handler) handler {
	return func(w http.ResponseWriter, r *http.Request) error {
		if err := authorize(r, s.conf.adminToken); err != nil {
			return err
		}
		return h(w, r)
	}
}

// isLocal reports whether host, which may have a port, is localhost or a loopback address.
func isLocal(host string) bool {
	if name, _, err := net.SplitHostPort(host); err == nil {
		host = name
	}
	return host == "localhost" || net.ParseIP(host).IsLoopback()
}

// authorize returns an error unless the request has the admin token. If no token is configured, it
// accepts any request from this machine, unless a browser has sent the request on behalf of a web
// page.
func authorize(r *http.Request, token string) error {
	if token != "" {
		given, want := []byte(r.Header.Get("Authorization")), []byte(bearer+token)
		// A constant-time comparison does not leak the token through timing.
		if subtle.ConstantTimeCompare(given, want) != 1 {
			return newProblem(http.StatusUnauthorized, "changes of the cluster need the token of -admin-token-file, as Authorization: Bearer TOKEN")
		}
		return nil
	}
	host, _, err := net.SplitHostPort(r.RemoteAddr)
	if err != nil || !net.ParseIP(host).IsLoopback() {
		return newProblem(http.StatusForbidden, "without -admin-token-file, changes of the cluster are accepted from this machine only, not from %s", r.RemoteAddr)
	}
	// This check prevents DNS rebinding, in which a page's own host name resolves to this machine.
	if !isLocal(r.Host) {
		return newProblem(http.StatusForbidden, "without -admin-token-file, changes of the cluster are accepted at localhost only, not at %s", r.Host)
	}
	if err := http.NewCrossOriginProtection().Check(r); err != nil {
		return newProblem(http.StatusForbidden, "%w", err)
	}
	return nil
}

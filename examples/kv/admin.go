package main

import (
	"crypto/subtle"
	"errors"
	"fmt"
	"net"
	"net/http"
	"os"
	"strings"
)

const (
	bearer        = "Bearer " // what stands before the token in the Authorization header
	shortestToken = 16
)

// withoutEncoding turns ASCII text that Windows has saved, with a byte-order mark or as UTF-16, into plain ASCII.
var withoutEncoding = strings.NewReplacer("\xef\xbb\xbf", "", "\xff\xfe", "", "\xfe\xff", "", "\x00", "")

// readToken returns the token in a file.
func readToken(path string) (string, error) {
	b, err := os.ReadFile(path)
	if err != nil {
		return "", err
	}
	token := strings.TrimSpace(withoutEncoding.Replace(string(b)))
	if len(token) < shortestToken {
		return "", fmt.Errorf("a token has %d characters at least", shortestToken)
	}
	if strings.ContainsFunc(token, func(r rune) bool { return r <= ' ' || r > '~' }) {
		return "", errors.New("a token is one word of ASCII characters")
	}
	return token, nil
}

// admin calls h if the request may change the cluster.
func (s *service) admin(h handler) handler {
	return func(w http.ResponseWriter, r *http.Request) error {
		if err := authorize(r, s.conf.adminToken); err != nil {
			return err
		}
		return h(w, r)
	}
}

// isLocal reports whether a host, perhaps with a port, can only be this machine.
func isLocal(host string) bool {
	if name, _, err := net.SplitHostPort(host); err == nil {
		host = name
	}
	return host == "localhost" || net.ParseIP(host).IsLoopback()
}

// authorize wants the token. If there is none it takes what comes from this machine,
// but not what a web page makes a browser here send.
func authorize(r *http.Request, token string) error {
	if token != "" {
		given, want := []byte(r.Header.Get("Authorization")), []byte(bearer+token)
		if subtle.ConstantTimeCompare(given, want) != 1 { // tells nothing by the time it takes
			return newProblem(http.StatusUnauthorized, "changes of the cluster need the token of -admin-token-file, as Authorization: Bearer TOKEN")
		}
		return nil
	}
	host, _, err := net.SplitHostPort(r.RemoteAddr)
	if err != nil || !net.ParseIP(host).IsLoopback() {
		return newProblem(http.StatusForbidden, "without -admin-token-file changes of the cluster are taken from this machine only, not from %s", r.RemoteAddr)
	}
	if !isLocal(r.Host) { // a page may have a name of its own lead here
		return newProblem(http.StatusForbidden, "without -admin-token-file changes of the cluster are taken at localhost only, not at %s", r.Host)
	}
	if err := http.NewCrossOriginProtection().Check(r); err != nil {
		return newProblem(http.StatusForbidden, "%w", err)
	}
	return nil
}

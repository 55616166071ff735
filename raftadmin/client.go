package raftadmin

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"strings"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/handwritten"
	"github.com/hashicorp/raft/raftnode"
)

// client is raftctl's connection to a running cluster.
type client interface {
	// report returns the current state of the cluster.
	report() (Report, error)

	// apply carries out op and waits for it to finish. r is the result of the preceding call of report.
	apply(ctx context.Context, r *Report, op operation) error

	close()
}

// newClient returns a client for one or more servers, given either all as Raft addresses or all as URLs of their
// handlers.
func newClient(creds *credentials, servers []string) (client, error) {
	for _, s := range servers {
		if isURL(s) != isURL(servers[0]) {
			return nil, fmt.Errorf("only one of %s and %s is a URL: name servers in one way", servers[0], s)
		}
	}
	if isURL(servers[0]) {
		return newHTTPClient(creds, servers)
	}
	if creds.tokenFile != "" {
		return nil, errors.New("-token-file is for URLs: a Raft address needs no token")
	}
	return newRaftClient(creds, servers)
}

func isURL(arg string) bool { return strings.Contains(arg, "://") }

// credentials holds the flags with which raftctl authenticates itself.
type credentials struct {
	tlsFiles  string
	tokenFile string
}

// credentialFlags adds -tls and -token-file to f.
func credentialFlags(f *flag.FlagSet) *credentials {
	c := new(credentials)
	c.addTLSFlag(f)
	f.StringVar(&c.tokenFile, "token-file", "", "`file` with a token that is sent to URLs as Authorization: Bearer TOKEN")
	return c
}

func (c *credentials) addTLSFlag(f *flag.FlagSet) {
	f.StringVar(&c.tlsFiles, "tls", "", "`files` with your certificate and key, and with the servers' authority: OPS.pem,CA.pem")
}

// tls loads and checks the files of -tls. It returns nil if the flag is not set.
func (c *credentials) tls() (*raft.TransportTLS, error) {
	if c.tlsFiles == "" {
		return nil, nil
	}
	certificate, authority, ok := strings.Cut(c.tlsFiles, ",")
	if !ok {
		return nil, errors.New("-tls takes two files: CERTIFICATE.pem,AUTHORITY.pem")
	}
	tls := raftnode.TLSFiles(certificate, authority)
	_, err := tls.Config()
	return tls, err
}

// token reads the file of -token-file. It returns "" if the flag is not set.
func (c *credentials) token() (string, error) {
	if c.tokenFile == "" {
		return "", nil
	}
	content, err := handwritten.ReadFile(c.tokenFile)
	if err != nil {
		return "", err
	}
	token := strings.TrimSpace(string(content))
	if token == "" || strings.Contains(token, "\n") {
		return "", fmt.Errorf("%s must contain one line, the token", c.tokenFile)
	}
	return token, nil
}

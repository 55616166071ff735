package raftadmin

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"net"
	"net/url"
	"strings"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/attest"
	"github.com/hashicorp/raft/internal/handwritten"
	"github.com/hashicorp/raft/raftnode"
)

// client is raftctl's connection to a running cluster.
type client interface {
	// report returns the current state of the cluster. If several URLs were given, it ignores those that take longer
	// than patience to answer, unless all do. If the servers are hosts and no group is selected, the error is errHosts.
	report(patience time.Duration) (Report, error)

	// apply carries out a change of the members or the leader, and waits for it to finish. r is the result of the
	// preceding call of report.
	apply(ctx context.Context, r *Report, op operation) error

	// hosts returns the state of all hosts and groups. Call it after report has returned errHosts.
	hosts() (*hostsReport, error)

	// removeFrom takes a host out of a group that has a leader in the latest result of hosts. It is safe for concurrent use.
	removeFrom(ctx context.Context, g *groupVerdict, id raft.ServerID) error

	// drain tells a host to transfer all its leaderships or, with undo, that it may lead again. It does not wait for the
	// transfers.
	drain(ctx context.Context, h *hostVerdict, undo bool) error

	// download writes the backup of a group to w, and upload restores a backup. g is a group from the latest result of
	// hosts, or nil for the cluster of the latest report. An error of upload matches raft.ErrNoEffect if nothing has
	// changed. Both methods are safe for concurrent use with different groups.
	download(ctx context.Context, g *groupVerdict, w io.Writer) error
	upload(g *groupVerdict, archive io.Reader) error

	// compare compares the states of the members in r, which must have a leader. If the servers are hosts, g is the
	// group that r describes; otherwise g is nil.
	compare(r *Report, g *groupVerdict, timeout time.Duration) (raft.Comparison, error)

	close()
}

// newClient returns a client for one or more servers, given either all as Raft addresses or all as URLs of their
// handlers.
func newClient(opts *options, servers []string) (client, error) {
	if len(servers) == 0 {
		return nil, errors.New("ADDR is missing: name the Raft address, HOST:PORT, of one of the cluster's servers")
	}
	for _, s := range servers {
		if err := checkServer(s); err != nil {
			return nil, err
		}
		if isURL(s) != isURL(servers[0]) {
			return nil, fmt.Errorf("only one of %s and %s is a URL: name all servers by URL, or all by Raft address", servers[0], s)
		}
	}
	if isURL(servers[0]) {
		return newHTTPClient(opts, servers)
	}
	if opts.tokenFile != "" {
		return nil, errors.New("-token-file is for URLs: a Raft address needs no token")
	}
	return newRaftClient(opts, servers)
}

// checkServer returns an error unless an argument has the form of a Raft address or of a handler's URL.
func checkServer(arg string) error {
	if !isURL(arg) {
		if _, port, err := net.SplitHostPort(arg); err != nil || port == "" || strings.Contains(port, "/") {
			return fmt.Errorf("%s is not a valid ADDR: name a server as HOST:PORT, or by a URL such as http://HOST:PORT/raft/", quote(arg))
		}
		return nil
	}
	u, err := url.Parse(arg)
	if err == nil && (u.Scheme != "http" && u.Scheme != "https" || u.Host == "") {
		return fmt.Errorf("%s is not an HTTP URL: begin it with http://HOST or https://HOST. A Raft address is HOST:PORT alone", u.Redacted())
	}
	return err
}

func isURL(arg string) bool { return strings.Contains(arg, "://") }

// options holds the flags with which raftctl selects a group and authenticates itself.
type options struct {
	group     string
	hasGroup  bool // -group was given, though perhaps empty
	tlsFiles  string
	tokenFile string
}

// clientFlags adds -group, -tls and -token-file to f.
func clientFlags(f *flag.FlagSet) *options {
	o := new(options)
	o.addRaftFlags(f)
	f.StringVar(&o.tokenFile, "token-file", "", "`file` with a token that is sent to URLs as Authorization: Bearer TOKEN")
	return o
}

// addRaftFlags adds -group and -tls, the flags for connecting to Raft ports, to f.
func (o *options) addRaftFlags(f *flag.FlagSet) {
	o.addGroupFlag(f)
	f.StringVar(&o.tlsFiles, "tls", "", "`files` with your certificate and key, and with the servers' authority: OPS.pem,CA.pem")
}

func (o *options) addGroupFlag(f *flag.FlagSet) {
	f.Func("group", "the `NAME` of one group, if the servers are hosts of package raftgroups", func(name string) error {
		o.group, o.hasGroup = name, true
		return nil
	})
}

// checkAllGroups returns an error if -group was given with an empty value, for example from a script's unset variable.
// The command would otherwise work on all groups by accident.
func (o *options) checkAllGroups() error {
	if o.hasGroup {
		return errors.New("-group is empty: name a group, or leave the flag out to mean all groups")
	}
	return nil
}

// raftFlags formats the -group and -tls flags in use, each preceded by a space, for the commands that raftctl
// suggests.
func (o *options) raftFlags() string { return flagText("group", o.group) + flagText("tls", o.tlsFiles) }

// tls returns the TLS settings from the certificate files named by the flag -tls, after checking that they
// load and have not expired. It returns nil if the flag is not set.
func (o *options) tls() (*raft.TransportTLS, error) {
	if o.tlsFiles == "" {
		return nil, nil
	}
	certificate, authority, ok := strings.Cut(o.tlsFiles, ",")
	if !ok || certificate == "" || authority == "" {
		return nil, errors.New("-tls takes two files: CERTIFICATE.pem,AUTHORITY.pem")
	}
	tls := raftnode.TLSFiles(certificate, authority)
	config, err := tls.Config()
	if err != nil {
		return nil, err
	}
	own, err := attest.Examine(config, attest.Files{Certificate: certificate, Authority: authority})
	if err != nil {
		return nil, err
	}
	return tls, own.CheckDates()
}

// token returns the HTTP bearer token from the file named by the flag -token-file. It returns "" if the flag is
// not set.
func (o *options) token() (string, error) {
	if o.tokenFile == "" {
		return "", nil
	}
	content, err := handwritten.ReadFile(o.tokenFile)
	if err != nil {
		return "", err
	}
	token := strings.TrimSpace(string(content))
	if token == "" || strings.Contains(token, "\n") {
		return "", fmt.Errorf("%s must contain one line, the token", o.tokenFile)
	}
	return token, nil
}

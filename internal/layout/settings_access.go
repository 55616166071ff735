package layout

import (
	"errors"
	"fmt"
	"slices"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/attest"
	"github.com/hashicorp/raft/internal/dial"
	"github.com/hashicorp/raft/internal/phrase"
	"github.com/hashicorp/raft/internal/private"
)

// Access holds the fields of raftnode.Config and raftgroups.Config that say who may use the Raft
// port.
type Access struct {
	Secret   string
	TLS      *raft.TransportTLS
	Insecure bool
}

var errOpen = errors.New("anyone who reaches the Raft port could read and replace all data: " +
	"give all servers the same Config.Secret (if the cluster has none yet, make one with: " + attest.MakeSecret + ") or certificates in Config.TLS, " +
	"or set Config.Insecure if only the servers reach that port. " +
	"If the cluster already runs without TLS, restart one server at a time with Secret and Insecure, and then with Secret alone")

// CheckPort returns an error if other machines could use a port although nobody has said so. An
// empty address does not count.
func (a Access) CheckPort(addresses ...string) error {
	isPublic := slices.ContainsFunc(addresses, func(address string) bool { return address != "" && !dial.IsLoopback(address) })
	if isPublic && a == (Access{}) {
		return errOpen
	}
	return nil
}

// TransportTLS returns the settings of the transport, which are nil without TLS.
func (a Access) TransportTLS() (*raft.TransportTLS, error) {
	if a.Insecure && a.TLS != nil && !a.TLS.AllowPlain {
		return nil, errors.New("Config.Insecure and Config.TLS are both set: unset Insecure, and set TLS.AllowPlain while other servers run without TLS")
	}
	if a.Secret == "" {
		return a.TLS, nil
	}
	tls := &raft.TransportTLS{AllowPlain: a.Insecure}
	if a.TLS != nil {
		tls = private.CopyTLS(a.TLS).(*raft.TransportTLS)
	}
	if err := tls.SetSecret(a.Secret); err != nil {
		return nil, fmt.Errorf("Config.Secret: %w", err)
	}
	return tls, nil
}

// HideSecret returns what a printed Config shows of its secret. That is no valid secret, so a
// server does not start with a Config that was read back.
func HideSecret(secret string) string {
	if secret == "" {
		return ""
	}
	return phrase.Hidden
}

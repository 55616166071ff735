package main

import (
	"crypto/tls"

	"github.com/hashicorp/go-msgpack/v2/codec"

	"github.com/hashicorp/raft/internal/testkit/certs"
)

// disguise is how a stranger opens a connection, and whom the other end may take it for.
type disguise struct {
	tls *tls.Config // nil: none is spoken
	// proven is the name in a certificate that nodes trust, which is no node's.
	proven string
}

// noDisguise is all that there is at a port without TLS.
var noDisguise = []disguise{{}}

// newDisguises returns all ways to come to a port with TLS whose nodes trust the authority: without
// TLS, without a certificate, with one in the nodes' names from somebody else, and with a good one
// for another name than theirs.
func newDisguises(nodes []string, authority *certs.Authority) ([]disguise, error) {
	other, err := certs.NewAuthority(authorityName) // a client shows only what comes from a name that the server trusts
	if err != nil {
		return nil, err
	}
	forged, err := other.Issue(nodes...)
	if err != nil {
		return nil, err
	}
	good, err := authority.Issue(outsider.id)
	if err != nil {
		return nil, err
	}
	speak := func(own ...tls.Certificate) *tls.Config {
		return &tls.Config{InsecureSkipVerify: true, Certificates: own} // a stranger trusts everybody
	}
	return []disguise{{}, {tls: speak()}, {tls: speak(forged)}, {tls: speak(good), proven: outsider.id}}, nil
}

// mayAsk reports whether a node with TLS may do what a request asks for that comes in this
// disguise: only if the request names nobody, or the one whom the certificate does.
func (d disguise) mayAsk(request []byte) bool {
	if d.proven == "" {
		return false
	}
	var header struct{ ID []byte }
	err := codec.NewDecoderBytes(request[1:], &codec.MsgpackHandle{}).Decode(&header)
	return err != nil || len(header.ID) == 0 || string(header.ID) == d.proven
}

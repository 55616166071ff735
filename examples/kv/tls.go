package main

import (
	"errors"

	"github.com/hashicorp/raft/raftnode"
)

// checkTLS returns an error if the TLS flags are incomplete, or if the files that they name can't
// be loaded.
func (c *config) checkTLS() error {
	switch {
	case c.tlsCert != "" && c.tlsCA != "":
		_, err := raftnode.TLSFiles(c.tlsCert, c.tlsCA).Config()
		return err
	case c.tlsCert != "" || c.tlsCA != "" || c.tlsAllowPlain:
		return errors.New("TLS needs both -tls-cert and -tls-ca")
	}
	return nil
}

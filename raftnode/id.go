package raftnode

import (
	"crypto/rand"
	"fmt"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/layout"
	"github.com/hashicorp/raft/internal/stablekeys"
)

// This file chooses a server's ID, and keeps it in the stable store.

// keyID is the StableStore key of the server's ID.
var keyID = []byte("ServerID")

// storedID returns the ID stored at the server's first start, or "" if there is none.
func (c *Config) storedID() (raft.ServerID, error) {
	kept, err := c.Store.Stable.Get(keyID)
	if err != nil && err.Error() != "not found" {
		return "", fmt.Errorf("reading the server's ID: %w", stablekeys.Unreadable(keyID, err))
	}
	if len(kept) > 0 && c.ID != "" && c.ID != string(kept) {
		return "", fmt.Errorf("%s is the directory of the server %q, but Config.ID is %q: an ID never changes, so set Config.ID to the stored one; "+
			"a new server needs an empty directory of its own", c.Dir, kept, c.ID)
	}
	return raft.ServerID(kept), nil
}

// ensureID sets conf.LocalID to the server's ID. On the first start it chooses the ID, and stores it
// if the node can start with it.
func (c *Config) ensureID(conf *raft.Config, addr raft.ServerAddress) (err error) {
	if conf.LocalID, err = c.storedID(); err != nil || conf.LocalID != "" {
		return err
	}
	if conf.LocalID, err = c.chooseID(addr); err != nil {
		return err
	}
	if err := layout.CheckSettings(*conf, addr); err != nil {
		return err
	}
	if err := c.Store.Stable.Set(keyID, []byte(conf.LocalID)); err != nil {
		return fmt.Errorf("storing the server's ID: %w", err)
	}
	return nil
}

func (c *Config) chooseID(addr raft.ServerAddress) (raft.ServerID, error) {
	id := c.ID
	exists, err := raft.HasExistingState(c.Store.Log, c.Store.Stable, c.Store.Snapshots)
	switch {
	case err != nil:
		return "", err
	case id != "":
	case exists:
		return "", fmt.Errorf("%s has a server's state but not its ID: if the server was started without this package, set ID to its LocalID; "+
			"if its log is on another volume, mount that; if its log is lost, keep the directory, whose snapshots may be the last copy of the data, "+
			"and start on a new directory only if raftctl status shows that the other servers work without this one", c.Dir)
	case len(c.Join) > 0:
		// The server gets the same ID again after losing its disk, so the cluster recognizes it.
		id = "server-" + string(addr)
	default:
		id = "server-" + rand.Text()[:8]
	}
	return raft.ServerID(id), nil
}

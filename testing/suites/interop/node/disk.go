package node

import (
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/hashicorp/raft"
)

// disk holds the parts that a server opens before it starts Raft: its stores and its
// transport.
type disk struct {
	store Store
	snaps raft.SnapshotStore
	trans *raft.NetworkTransport
}

// The settings of transports over TCP.
const (
	maxPool          = 3
	transportTimeout = 5 * time.Second
)

func openDisk(o options, lib Library, network *cuttable) (*disk, error) {
	if err := os.MkdirAll(o.dir, 0o755); err != nil {
		return nil, err
	}
	store, err := lib.Open(filepath.Join(o.dir, "raft.db"))
	if err != nil {
		return nil, fmt.Errorf("store: %w", err)
	}
	snaps, err := raft.NewFileSnapshotStore(o.dir, 2, os.Stderr)
	if err != nil {
		return nil, fmt.Errorf("snapshots: %w", err)
	}
	var trans *raft.NetworkTransport
	if o.cuttable {
		trans, err = network.listen(o.addr)
	} else {
		trans, err = raft.NewTCPTransport(o.addr, nil, maxPool, transportTimeout, os.Stderr)
	}
	if err != nil {
		return nil, fmt.Errorf("transport: %w", err)
	}
	return &disk{store, snaps, trans}, nil
}

// close closes the transport and the store. Raft must have been shut down.
func (d *disk) close() error {
	err := d.trans.Close()
	if c, ok := d.store.(io.Closer); ok {
		err = errors.Join(err, c.Close())
	}
	return err
}

// bootstrap writes the initial configuration to an empty data directory. All initial servers
// write the same configuration.
func (d *disk) bootstrap(o options) error {
	if o.bootstrap == "" {
		return nil
	}
	exists, err := raft.HasExistingState(d.store, d.store, d.snaps)
	if err != nil || exists {
		return err
	}
	var first raft.Configuration
	for s := range strings.SplitSeq(o.bootstrap, ",") {
		id, addr, ok := strings.Cut(s, "=")
		if !ok {
			return errors.New("an element of -bootstrap is not ID=ADDR: " + s)
		}
		first.Servers = append(first.Servers, raft.Server{ID: raft.ServerID(id), Address: raft.ServerAddress(addr)})
	}
	return raft.BootstrapCluster(o.conf, d.store, d.store, d.snaps, d.trans, first)
}

// recover runs RecoverCluster with the configuration from a peers.json file.
func (d *disk) recover(o options) error {
	forced, err := raft.ReadConfigJSON(o.recovery)
	if err != nil {
		return err
	}
	return raft.RecoverCluster(o.conf, &machine{}, d.store, d.store, d.snaps, d.trans, forced)
}

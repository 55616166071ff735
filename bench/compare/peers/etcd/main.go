// Command etcd is the benchmark program for go.etcd.io/raft/v3 with etcd's WAL. It supports only
// the workload "write".
//
// The program uses the library's fastest API: a RawNode with asynchronous storage writes. All
// waiting proposals are appended in one step, and all data that waits for a disk or a connection is
// written at once.
package main

import (
	"errors"
	"fmt"
	"os"

	"github.com/hashicorp/raft/bench/compare/load"
)

func main() {
	if load.IsChild() {
		if err := runMember(os.Args[1:], os.Stdin, os.Stdout); err != nil {
			fmt.Fprintln(os.Stderr, err)
			os.Exit(1)
		}
		return
	}
	load.Main(map[string]func(load.Flags) (load.Metrics, error){"write": write})
}

func write(f load.Flags) (load.Metrics, error) {
	switch {
	case f.Store != "wal":
		return nil, fmt.Errorf("store %q: %w", f.Store, load.ErrUnsupported)
	case f.Transport != "":
		return nil, fmt.Errorf("transport %q: %w", f.Transport, load.ErrUnsupported)
	case f.Groups != 0:
		return nil, fmt.Errorf("-groups: %w", load.ErrUnsupported)
	case f.State != 0:
		return nil, fmt.Errorf("-state: %w", load.ErrUnsupported)
	case f.Processes != 1 && f.Processes != f.Nodes:
		return nil, fmt.Errorf("%d nodes in %d processes: %w", f.Nodes, f.Processes, load.ErrUnsupported)
	}
	c, err := newCluster(f)
	if err != nil {
		return nil, err
	}
	m, err := load.Write(c, f.Options())
	return m, errors.Join(err, c.stop())
}

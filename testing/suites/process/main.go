// Process runs a cluster of examples/kv as real processes. It kills and suspends those processes,
// fills their disks, and disturbs the network between them. It then checks that the clients'
// history is linearizable and that no write was lost.
//
//	go run . -duration 10m -nodes 5 -race
//
// With -attack, strangers send hostile traffic to the nodes that the run has started, in place of
// the faults. A node without TLS can't tell a forged message of its leader from a real one, so such
// lies fail the run only if a process exits.
//
// It needs Linux, and root for the full disk. A kill keeps all that was written, synced or not.
package main

import (
	"context"
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"os/signal"
	"path/filepath"
	"regexp"
	"slices"
	"syscall"
	"time"
)

// defaultKV is the path of the service's source, relative to this directory.
var defaultKV = filepath.Join("..", "..", "..", "examples", "kv")

func main() {
	o := options{out: os.Stdout}
	flag.StringVar(&o.kv, "kv", defaultKV, "directory of the service's source")
	flag.IntVar(&o.nodes, "nodes", 3, "number of nodes, at least three")
	attack := flag.Bool("attack", false, "instead of faults, let strangers attack the nodes' ports")
	faults := flag.String("faults", "", "regular `expression` for the names of the faults or attacks, by default all")
	flag.DurationVar(&o.duration, "duration", time.Minute, "how long faults or attacks continue; each runs at least once")
	flag.Uint64Var(&o.seed, "seed", rand.Uint64(), "seed of faults and operations")
	flag.IntVar(&o.clients, "clients", 8, "number of clients")
	flag.BoolVar(&o.race, "race", false, "build the service with the race detector; a race ends the run")
	overGRPC := flag.Bool("grpc", false, "nodes talk to each other over gRPC; cannot be combined with -attack")
	flag.StringVar(&o.dir, "dir", "", "where to make a `directory` for data and logs, by default where temporary files go")
	flag.BoolVar(&o.keep, "keep", false, "keep data and logs also after success")
	flag.Parse()
	var err error
	if o.faults, err = regexp.Compile(*faults); err != nil || o.nodes < 3 || *attack && *overGRPC || flag.NArg() > 0 {
		flag.Usage()
		os.Exit(2)
	}
	if *attack {
		o.fronts = fronts()
	}
	if *overGRPC {
		tags := "-tags=grpc" // replaces the tags in GOFLAGS
		if slices.Contains(stores, "lmdb") {
			tags += ",lmdb"
		}
		o.flags = []string{tags}
	}
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	if err := run(ctx, o); err != nil {
		fmt.Println("FAILED:", err)
		os.Exit(1)
	}
	fmt.Println("ok")
}

// Demo runs examples/ledger as real processes while clients write: it starts five hosts, adds a
// sixth, kills one, and checks all balances. With these flags it is the benchmark:
//
//	go run ./examples/ledger/demo -shards 256 -silence 3s -idle 30s
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"log"
	"os"
	"os/signal"
	"slices"
	"syscall"
	"time"

	"github.com/hashicorp/raft/examples/ledger/internal/fleet"
)

var (
	shardsFlag  = flag.Int("shards", 16, "the number of shards")
	silenceFlag = flag.Duration("silence", time.Second, "the hosts' flag -silence; a host is dead after five times as long")
	idleFlag    = flag.Duration("idle", 0, "how long to leave the fleet idle at the end; on Linux its CPU time is measured")
)

func main() {
	flag.Parse()
	log.SetFlags(log.Ltime)
	log.SetOutput(os.Stdout)
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	s, err := newSite()
	if err != nil {
		log.Fatal(err)
	}
	err = runScenario(ctx, s)
	for _, h := range s.hosts {
		h.kill()
	}
	if err != nil && ctx.Err() == nil {
		log.Fatalf("%v\nThe hosts' logs are in %s.", err, s.dir)
	}
	if err := errors.Join(ctx.Err(), os.RemoveAll(s.dir)); err != nil {
		log.Fatal(err)
	}
}

// runScenario runs the demo's scenario, and returns an error if the fleet does not recover or a
// balance is wrong.
func runScenario(ctx context.Context, s *site) error {
	log.Printf("Starting five hosts in three zones, and founding %d shards. Watch %s/fleet/", *shardsFlag, s.hosts[0].url())
	if err := errors.Join(s.start(s.hosts[:5]...), s.initFleet(ctx)); err != nil {
		return err
	}
	withFiveHosts, err := awaitFleetAtRest(ctx, s, 5)
	if err != nil {
		return err
	}
	log.Print("Clients now write through random hosts. Starting a sixth host.")
	c := startClients(ctx, s)
	if err := s.start(s.hosts[5]); err != nil {
		return err
	}
	withSixHosts, err := awaitFleetAtRest(ctx, s, 6)
	if err != nil {
		return err
	}
	log.Printf("%d of %d replicas have moved. Killing h2 with SIGKILL.", countNewReplicas(withFiveHosts, withSixHosts), 3*withSixHosts.Shards)
	s.hosts[1].kill()
	afterKill, err := awaitFleetAtRest(ctx, s, 5)
	if err != nil {
		return err
	}
	log.Printf("%d replicas were rebuilt.", countNewReplicas(withSixHosts, afterKill))
	if err := c.stopAndCheck(ctx); err != nil {
		return err
	}
	if *idleFlag > 0 {
		measureIdle(ctx, s)
	}
	return nil
}

// awaitFleetAtRest prints the changes of the fleet until the given number of hosts are alive and no
// replica has to move. It returns the last report.
func awaitFleetAtRest(ctx context.Context, s *site, hosts int) (*fleet.Report, error) {
	// The flag -silence is the time after which the shards of a silent host elect other leaders.
	ctx, cancel := context.WithTimeout(ctx, 100**silenceFlag)
	defer cancel()
	for shown := ""; sleep(ctx, *silenceFlag/2); {
		r, err := s.report(ctx)
		if err != nil {
			return nil, err
		}
		line, living := "", 0
		for _, h := range r.Hosts {
			line += fmt.Sprintf("%s/%s %3d %-7s", h.Zone, h.ID, len(h.Replicas), h.State)
			// A host has no zone in the report until it has registered itself.
			if h.State != "dead" && h.Zone != "" {
				living++
			}
		}
		line += fmt.Sprintf("| %d shards pending", len(r.Moves)+len(r.NoMajority))
		if line != shown {
			log.Print("    ", line)
			shown = line
		}
		if r.IsAtRest() && living == hosts {
			return r, nil
		}
	}
	return nil, fmt.Errorf("the fleet has not come to rest: %w", ctx.Err())
}

// countNewReplicas counts the replicas that are on a host that did not have them before.
func countNewReplicas(before, after *fleet.Report) (n int) {
	for _, h := range after.Hosts {
		i := slices.IndexFunc(before.Hosts, func(old fleet.HostReport) bool { return old.ID == h.ID })
		for _, shard := range h.Replicas {
			if i < 0 || !slices.Contains(before.Hosts[i].Replicas, shard) {
				n++
			}
		}
	}
	return n
}

// measureIdle waits for the time of the flag -idle, and prints the CPU use of each host during that
// time.
func measureIdle(ctx context.Context, s *site) {
	before := map[*host]time.Duration{}
	for _, h := range s.hosts {
		before[h] = h.cpuTime()
	}
	sleep(ctx, *idleFlag)
	for _, h := range s.hosts {
		if used := h.cpuTime() - before[h]; used > 0 {
			log.Printf("The idle host %s uses %.3f cores.", h.id, used.Seconds()/idleFlag.Seconds())
		}
	}
}

// sleep waits for d or until ctx ends, and returns false if ctx has ended.
func sleep(ctx context.Context, d time.Duration) bool {
	select {
	case <-time.After(d):
	case <-ctx.Done():
	}
	return ctx.Err() == nil
}

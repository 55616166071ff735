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
	d, err := newDeployment()
	if err != nil {
		log.Fatal(err)
	}
	err = runScenario(ctx, d)
	for _, h := range d.hosts {
		h.kill()
	}
	if err != nil && ctx.Err() == nil {
		log.Fatalf("%v\nThe hosts' logs are in %s.", err, d.dir)
	}
	if err := errors.Join(ctx.Err(), os.RemoveAll(d.dir)); err != nil {
		log.Fatal(err)
	}
}

// runScenario starts five hosts, adds a sixth and kills one while clients make payments. It returns
// an error if the fleet does not recover or a balance is wrong.
func runScenario(ctx context.Context, d *deployment) error {
	log.Printf("Starting five hosts in three zones, and founding %d shards. Watch %s/fleet/", *shardsFlag, d.hosts[0].url())
	if err := errors.Join(d.startHosts(d.hosts[:5]...), d.initFleet(ctx)); err != nil {
		return err
	}
	withFiveHosts, err := awaitFleetAtRest(ctx, d, 5)
	if err != nil {
		return err
	}
	log.Print("Clients now write through random hosts. Starting a sixth host.")
	clients := startClients(ctx, d)
	if err := d.startHosts(d.hosts[5]); err != nil {
		return err
	}
	withSixHosts, err := awaitFleetAtRest(ctx, d, 6)
	if err != nil {
		return err
	}
	log.Printf("%d of %d replicas have moved. Killing h2 with SIGKILL.", countNewReplicas(withFiveHosts, withSixHosts), 3*withSixHosts.Shards)
	d.hosts[1].kill()
	afterKill, err := awaitFleetAtRest(ctx, d, 5)
	if err != nil {
		return err
	}
	log.Printf("%d replicas were rebuilt.", countNewReplicas(withSixHosts, afterKill))
	if err := clients.stopAndCheckBalances(ctx); err != nil {
		return err
	}
	if *idleFlag > 0 {
		printIdleCPUUse(ctx, d)
	}
	return nil
}

// awaitFleetAtRest prints the changes of the fleet until the given number of hosts are alive and no
// replica has to move. It returns the last report.
func awaitFleetAtRest(ctx context.Context, d *deployment, wantLiveHosts int) (*fleet.Report, error) {
	// The flag -silence is the time after which the shards of a silent host elect other leaders.
	ctx, cancel := context.WithTimeout(ctx, 100**silenceFlag)
	defer cancel()
	for lastLine := ""; sleep(ctx, *silenceFlag/2); {
		r, err := d.fetchReport(ctx)
		if err != nil {
			return nil, err
		}
		line, liveHosts := "", 0
		for _, h := range r.Hosts {
			line += fmt.Sprintf("%s/%s %3d %-7s", h.Zone, h.ID, len(h.Replicas), h.State)
			// A host has no zone in the report until it has registered itself.
			if h.State != "dead" && h.Zone != "" {
				liveHosts++
			}
		}
		line += fmt.Sprintf("| %d shards pending", len(r.Moves)+len(r.NoMajority))
		if line != lastLine {
			log.Print("    ", line)
			lastLine = line
		}
		if r.IsAtRest() && liveHosts == wantLiveHosts {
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

// printIdleCPUUse waits for the time of the flag -idle, and prints the CPU use of each host during
// that time.
func printIdleCPUUse(ctx context.Context, d *deployment) {
	before := map[*host]time.Duration{}
	for _, h := range d.hosts {
		before[h] = h.cpuTime()
	}
	sleep(ctx, *idleFlag)
	for _, h := range d.hosts {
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

package raftadmin

import (
	"flag"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/raft/internal/testkit/need"
)

var backupVariations = flag.Int("backup-variations", 8, "the number of random variations of a backup of hosts")

// A backup of healthy hosts succeeds, and one that exits with 0 has every group of the named hosts
// that answer. No report advises removing a host because of a passing fault.
func TestProcedureBackupOfHosts(t *testing.T) {
	need.Slow(t)
	for seed := range *backupVariations {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			onFleet(t, func(f *virtualFleet) {
				f.byURL, f.hasProxy = seed&1 != 0, seed&2 != 0
				f.backUpAroundFault(rand.New(rand.NewPCG(uint64(seed), 0)))
			})
		})
	}
}

// placeSparsely starts hosts, of which some stay empty, and returns their IDs in random order.
func (f *virtualFleet) placeSparsely(rng *rand.Rand) string {
	ids := []byte("abcdefgh")[:4+rng.IntN(5)]
	shuffle := func() { rng.Shuffle(len(ids), func(i, j int) { ids[i], ids[j] = ids[j], ids[i] }) }
	f.start(string(ids))
	next := 0
	for i := range 2 + rng.IntN(3) {
		size := []int{1, 3, 3, 3}[rng.IntN(4)]
		if next+size > len(ids) {
			next = rng.IntN(len(ids) - size + 1)
		}
		f.found(fmt.Sprint("g", i), string(ids[next:next+size]))
		next += size
	}
	shuffle()
	return string(ids)
}

func (f *virtualFleet) backUpAroundFault(rng *rand.Rand) {
	upTo := func(d time.Duration) time.Duration { return time.Duration(rng.Int64N(int64(d))) }
	ids := f.placeSparsely(rng)
	time.Sleep(upTo(20 * time.Second))
	must(f.T, f.backUp(ids, ids))

	victim := string(ids[rng.IntN(len(ids))])
	others := strings.ReplaceAll(ids, victim, "")
	before, lasts, loads, isCut := upTo(300*time.Millisecond), upTo(5*time.Second), upTo(time.Second), rng.IntN(3) == 0
	var work sync.WaitGroup
	defer work.Wait()
	work.Go(func() {
		if time.Sleep(before); isCut {
			f.machine(victim).stream.SetCut(true)
			time.Sleep(lasts)
			f.machine(victim).stream.SetCut(false)
			return
		}
		f.stop(victim)
		time.Sleep(lasts)
		f.boot(victim)
		time.Sleep(loads)
		f.openStored(victim)
	})
	for range 2 {
		moment, answering := upTo(before+lasts+loads), others
		if isCut && f.byURL {
			answering = ids
		}
		work.Go(func() {
			time.Sleep(moment)
			f.Log("during the fault:", f.backUp(ids, answering))
		})
	}
	over := before + lasts + loads
	if isCut { // the connections stay dead until the hosts notice, which takes up to two Silence
		over += 6 * time.Second
	}
	client := f.client(ids)
	for begin := time.Now(); ; time.Sleep(100 * time.Millisecond) {
		r, err := client.hosts()
		must(f.T, err)
		if slices.ContainsFunc(r.Advice, func(line string) bool { return strings.Contains(strings.ToLower(line), "remove") }) {
			f.Fatalf("%s has a passing fault, and the advice is %q", victim, r.Advice)
		}
		if waited := time.Since(begin); waited > over && r.Health == Well && f.report(ids).Health == Well {
			break
		} else if waited > 2*time.Minute {
			f.Fatal("the hosts do not get well: ", r.Summary)
		}
	}
	work.Wait()
	must(f.T, f.backUp(ids, ids))
}

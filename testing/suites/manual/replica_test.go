package manual

import (
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/raft"
)

// The manual's procedures include a read replica like any other server. Each ends in one cluster
// with all the data, in which the replica has no vote.
func TestReadReplica(t *testing.T) {
	const replica, addReplica = n4, "read-replica.md#add-a-replica"
	d := newDeployment(t)
	d.deploy()
	members, began := []string{n1, n2, n3, replica}, time.Now()
	// A write through the replica succeeds only once the replica has it.
	write := func(id string, i int) {
		t.Helper()
		d.await("a write on "+id, func() bool {
			code, _ := d.request(t.Context(), "PUT", id, fmt.Sprint("/kv/", i), strconv.Itoa(i))
			return code == http.StatusNoContent
		})
	}
	check := func(event string, writes ...int) {
		t.Helper()
		d.checkWrites(writes, event)
		for _, i := range writes {
			if !d.has(replica, i, "") {
				t.Fatalf("the replica lacks write %d after %s", i, event)
			}
		}
		d.checkOneCluster(members, replica)
		d.checkAgreement(members)
		t.Logf("%s is done after %.1f s", event, time.Since(began).Seconds())
	}

	write(n1, 1)
	d.run("printf retired > replicas") // some editors end a file without a newline
	for _, b := range procedure(t, addReplica) {
		if strings.Contains(b.commands, "raftctl add") {
			b.output = inlineCommands(t, addReplica, "r1 is [^`]*")[0]
		}
		d.follow(b)
	}
	check("the addition", 1)

	// As the first on the list, the replica is the first that the other procedures try.
	d.run("{ tail -n 1 servers; head -n 3 servers; } > reordered && mv reordered servers")
	members = []string{replica, n1, n2, n3}
	write(replica, 2)
	d.run("back_up_now")
	write(replica, 3)
	d.follow(procedure(t, "backups.md#restore-into-a-new-cluster")...)
	check("the restore", 1, 2)
	if d.has(replica, 3, "?consistency=stale") {
		t.Fatal("the replica serves the state that the restore has discarded")
	}

	write(replica, 4)
	for _, id := range firstServers {
		must(t, d.systemd.process(id+"/kv").Kill())
		must(t, os.RemoveAll(d.file(id, "var/lib/kv")))
	}
	d.run("survivor=r1")
	d.recoverFromStep(1)
	check("the recovery", 1, 2, 4)
}

// checkOneCluster checks that the members have one cluster ID, that each lists all but the replica
// as voters, and that none is misconfigured.
func (d *deployment) checkOneCluster(members []string, replica string) {
	d.t.Helper()
	out := d.run("until raftctl status -json $(addresses) > status.json; do sleep 1; done\ncat status.json")
	var report struct {
		Servers []struct{ Status *raft.Status }
	}
	must(d.t, json.Unmarshal([]byte(out), &report))
	if len(report.Servers) != len(members) || strings.Contains(out, "misconfigured") {
		d.t.Fatalf("want %q, none of them misconfigured:\n%s", members, out)
	}
	isWrong := func(m raft.Member) bool { return m.Voter == (string(m.ID) == replica) }
	for _, server := range report.Servers {
		s := server.Status
		if s == nil || s.Cluster != report.Servers[0].Status.Cluster || len(s.Members) != len(members) || slices.ContainsFunc(s.Members, isWrong) {
			d.t.Fatalf("want one cluster, in which only %s has no vote:\n%s", replica, out)
		}
	}
}

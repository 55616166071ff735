package manual

import (
	"net/http"
	"os"
	"slices"
	"strings"
	"testing"
)

// The checklist leads to a cluster that is encrypted, backed up and watched. It survives a rolling
// restart without a page, and the rehearsed outage reaches the pager and can be silenced. After two
// servers are lost, it recovers what the survivor had. So does a new cluster, from a backup.
// Each time, one server gets a new machine with another address.
func TestChecklist(t *testing.T) { withEitherTLS(t, testChecklist) }

func testChecklist(t *testing.T, d *deployment) {
	restart, outage := d.deploy()
	if status, _ := d.shell("raftctl status -tls= $(addresses)"); !strings.Contains(status, "with TLS only") {
		t.Fatalf("the Raft port answers without TLS:\n%s", status)
	}

	w := d.startWriter()
	w.awaitProgress()
	d.follow(restart...)
	w.awaitProgress()
	d.awaitCalm(firstServers...)
	d.checkNothingHasPaged()

	last := len(outage) - 1
	d.follow(outage[:last]...)
	const summary = "raft has no leader, so writes fail."
	d.await("the page", func() bool { return len(d.pager.messages("pager", `"summary":"`+summary)) > 0 })
	d.await("the message in the chat", func() bool { return len(d.pager.messages("chat", `"text":"`+summary)) > 0 })
	if warnings := d.pager.messages("pager", `"severity":"warning"`); len(warnings) > 0 {
		t.Errorf("a warning has paged: %q", warnings)
	}
	silence := procedure(t, "monitoring.md#silence-an-alert")
	isSilenced := func() bool { return strings.Contains(d.run("ask_alertmanager alert query --silenced"), summary) }
	d.follow(silence[0])
	d.await("the silence", isSilenced)
	d.follow(silence[1:]...)
	d.await("the end of the silence", func() bool { return !isSilenced() })
	d.follow(outage[last])

	w.awaitProgress()
	beforeLoss := int(w.next.Load())
	w.awaitProgress() // includes a write on n1, which then has all earlier ones
	for _, id := range []string{n2, n3} {
		must(t, d.systemd.process(id+"/kv").Kill())
		must(t, os.RemoveAll(d.file(id, "var/lib/kv")))
	}
	acknowledged := w.stop()
	var had []int
	for i := range int(w.next.Load()) + 1 {
		if d.has(n1, i, "?consistency=stale") {
			had = append(had, i)
		} else if by := acknowledged[i]; by == n1 || by != "" && i < beforeLoss {
			t.Errorf("the survivor lacks write %d, which %s has acknowledged", i, by)
		}
	}

	d.follow(procedure(t, "backups.md#fetch-a-nightly-backup")...)
	d.replaceMachine(n3, "127.0.0.17")
	d.run("survivor=n1")
	d.recoverFromStep(1)
	d.checkWrites(had, "the recovery")
	d.checkAgreement(firstServers)

	d.run("back_up_now")
	d.replaceMachine(n3, "127.0.0.18")
	d.follow(procedure(t, "backups.md#restore-into-a-new-cluster")...)
	d.checkWrites(had, "the restore")
	d.checkAgreement(firstServers)
	if out, _ := d.shell("raftctl restore $backup $(admin_addresses)"); !strings.Contains(out, "of another cluster") {
		t.Errorf("the cluster is not a new one:\n%s", out)
	}

	for _, target := range []string{
		"damaged-files.md#inspect-the-files", "disks.md#replace-a-lost-disk", "disks.md#a-disk-is-slow",
	} {
		d.run("wait_until_well")
		for _, b := range blocksIn(manualSection(t, target)) {
			d.run(b.commands)
		}
	}
	d.awaitCalm(firstServers...)
	t.Logf("all %d writes of the survivor are there", len(had))
}

// checkWrites checks that each of the first servers has these writes after an event.
func (d *deployment) checkWrites(writes []int, event string) {
	d.t.Helper()
	for _, id := range firstServers {
		d.await(id+" to serve", func() bool {
			code, _ := d.request(d.t.Context(), "GET", id, "/raft/ready", "")
			return code == http.StatusOK
		})
		for _, i := range writes {
			if !d.has(id, i, "") {
				d.t.Fatalf("%s lacks write %d after %s", id, i, event)
			}
		}
	}
}

// deploy follows the checklist up to the two rehearsals with which it must end, and returns those.
func (d *deployment) deploy() (restart, outage []block) {
	d.t.Helper()
	restart, outage = procedure(d.t, "upgrades.md#restart-the-servers"), procedure(d.t, "monitoring.md#rehearse-an-outage")
	all := procedure(d.t, "deployment.md#the-checklist")
	end := len(all) - len(restart) - len(outage)
	if end < 0 || !slices.Equal(all[end:], slices.Concat(restart, outage)) {
		d.t.Fatal("the checklist does not end with the rehearsals")
	}
	all = all[:end]
	if d.hasSecret {
		for _, section := range []string{"create-a-ca", "issue-the-certificates", "install-the-files"} {
			skipped := procedure(d.t, "certificates.md#"+section)
			all = slices.DeleteFunc(all, func(b block) bool { return slices.Contains(skipped, b) })
		}
		prepared := len(procedure(d.t, "deployment.md#prepare-your-machine"))
		all = slices.Insert(all, prepared, procedure(d.t, "deployment.md#use-a-secret")...)
	}
	d.follow(all...)
	d.trustCA()
	return restart, outage
}

package manual

import (
	"net/http"
	"os"
	"slices"
	"strings"
	"testing"
	"time"
)

// One cluster goes through the manual's routine work, each task in a new shell. After each task the
// servers, Prometheus and the backup timer agree on the members and the secrets, and nothing has
// paged. A power cut then brings back exactly the members.
func TestRoutineWork(t *testing.T) { withEitherTLS(t, testRoutineWork) }

func testRoutineWork(t *testing.T, d *deployment) {
	d.deploy()
	members := firstServers
	// do follows a procedure. Unless afterEach is nil, it runs after each block.
	do := func(target string, afterEach func()) {
		t.Helper()
		began := time.Now()
		d.openShell()
		for _, b := range procedure(t, target) {
			if d.follow(b); afterEach != nil {
				afterEach()
			}
		}
		d.checkAgreement(members)
		d.checkNothingHasPaged()
		t.Logf("%s has taken %.1f s", target, time.Since(began).Seconds())
	}
	// replaces checks that a task changes some of the operator's files.
	replaces := func(task func(), files ...string) {
		t.Helper()
		before := map[string]string{}
		for _, file := range files {
			before[file] = readText(t, d.file("ops", "kv-cluster/"+file))
		}
		task()
		for file, text := range before {
			if strings.Contains(readText(t, d.file("ops", "kv-cluster/"+file)), text) {
				t.Fatalf("%s still has its old contents", file)
			}
		}
	}

	write := func(key string) {
		t.Helper()
		if code, answer := d.request(t.Context(), "PUT", n1, "/kv/"+key, key); code != http.StatusNoContent {
			t.Fatalf("the write has failed: %d %s", code, answer)
		}
	}

	d.follow(procedure(t, "monitoring.md#mount-the-admin-handler")...)
	d.follow(procedure(t, "backups.md#take-a-backup")...)
	if !d.hasSecret {
		d.follow(procedure(t, "backups.md#use-curl")...)
	}
	write("1")
	d.run("back_up_now")
	write("2")
	do("backups.md#restore-a-backup", nil)
	if !d.has(n1, 1, "") || d.has(n1, 2, "") {
		t.Fatal("the state is not that of the timer's last backup")
	}

	// The reboots serve as the restarts of an upgrade, whose check must fail before them.
	upgrade := blocksIn(manualSection(t, "upgrades.md#upgrade-the-servers"))
	check := slices.IndexFunc(upgrade, func(b block) bool { return b.output != "" })
	d.run("echo new >> bin/kv")
	d.follow(upgrade[:check]...)
	if out, _ := d.shell(upgrade[check].commands); strings.Contains(out, "OK") {
		t.Fatalf("the old program passes for the new one:\n%s", out)
	}
	do("upgrades.md#reboot-the-machines", nil)
	d.follow(upgrade[check:]...)

	if !d.hasSecret {
		replaces(func() { do("certificates.md#renew-a-certificate", nil) }, n1+".pem", n2+".pem", n3+".pem", "ops.pem")
	}

	members = []string{n1, n2, n3, n4}
	do("members.md#add-a-server", nil)
	d.run("raftctl transfer $new $(addresses)")
	d.await("Prometheus to see the new server lead", func() bool {
		return slices.Equal(d.query("raft_is_leader == 1", "instance"), []string{d.address(n4, "8000")})
	})
	d.checkAgreement(members)
	d.checkNothingHasPaged()

	members = []string{n1, n2, n4}
	do("members.md#remove-a-server", nil)
	d.run("ssh $old '[ ! -e /etc/kv/server.pem ] && [ ! -e /etc/kv/secret ] && [ ! -e /etc/kv.token ]'")

	must(t, d.systemd.process(n2+"/kv").Kill())
	must(t, os.RemoveAll(d.file(n2, "")))
	members = []string{n1, n4, n5}
	do("members.md#replace-a-server", nil)

	members, d.hosts[n4] = []string{n1, n5, n4}, spareHost
	do("members.md#move-a-server", func() {
		if _, err := os.Stat(d.file(spareMachine, "var/lib/kv/wal")); err == nil { // the ID now leads there
			must(t, os.Rename(d.file(n4, ""), d.file("retired", "")))
			must(t, os.Rename(d.file(spareMachine, ""), d.file(n4, "")))
		}
	})
	d.run("ssh retired '[ ! -e /etc/kv/server.pem ] && [ ! -e /etc/kv/secret ] && [ ! -e /etc/kv.token ]'")

	// The timer opens new connections, which must work at each stage.
	backUp := func() { d.run("ssh backups systemctl start kv-backup") }
	revoked := "old-ops.pem,ca.crt"
	if d.hasSecret {
		revoked = "old-secret"
		d.run("cp secret old-secret")
		for _, b := range blocksIn(manualSection(t, "secret.md#replace-the-secret")) {
			d.follow(b) // the step after each block is in prose
			d.run(inlineCommands(t, "secret.md#replace-the-secret", "put secret [^`]*")[0])
			d.run("for id in $(ids); do install_server $id; done\none_at_a_time restart_server")
			backUp()
		}
		d.checkAgreement(members)
	} else {
		d.run("cp ops.pem old-ops.pem")
		replaces(func() { do("certificates.md#replace-the-ca", backUp) }, "ca.crt")
	}
	if out, err := d.shell("raftctl status -tls " + revoked + " $(addresses)"); err == nil {
		t.Fatalf("%s still works:\n%s", revoked, out)
	}

	replaces(func() { do("certificates.md#replace-the-token", nil) }, "token")

	for _, id := range members {
		must(t, d.systemd.process(id+"/kv").Kill())
	}
	for _, id := range []string{n1, n3, n4, n5} {
		if isEnabled := d.systemd.isEnabled(id + "/kv"); isEnabled != slices.Contains(members, id) {
			t.Fatalf("%s starts after a reboot: %v", id, isEnabled)
		} else if isEnabled {
			must(t, d.systemd.start(id+"/kv"))
		}
	}
	if !d.systemd.isEnabled("backups/kv-backup.timer") {
		t.Error("the backup timer does not start after a reboot")
	}
	d.trustCA()
	for _, id := range members {
		if !d.has(id, 1, "") {
			t.Errorf("%s has lost the write", id)
		}
	}
}

// checkAgreement checks that all machines have the operator's present secrets and know the members,
// that no other server runs, that a backup succeeds, and that Prometheus reaches every member.
func (d *deployment) checkAgreement(members []string) {
	d.t.Helper()
	expect := func(what, got, want string) {
		d.t.Helper()
		if got != want {
			d.t.Fatalf("%s is %q, want %q", what, got, want)
		}
	}
	setting := func(machine, file, name string) string {
		settings, err := d.systemd.readSettings(machine, file)
		must(d.t, err)
		return settings[name]
	}
	copies := map[string]string{}
	var addresses, urls []string
	for _, id := range members {
		addresses, urls = append(addresses, d.address(id, "7000")), append(urls, d.url(id, "/raft/"))
		copies[id+"/etc/kv.token"] = "token"
		if d.hasSecret {
			copies[id+"/etc/kv/secret"] = "secret"
		} else {
			copies[id+"/etc/kv/server.pem"], copies[id+"/etc/kv/ca.crt"] = id+".pem", "ca.crt"
		}
	}
	timersList := urls
	if d.hasSecret {
		copies["backups/etc/kv-backup/secret"], timersList = "secret", addresses
	} else {
		copies["backups/etc/kv-backup/token"] = "token"
		copies["backups/etc/kv-backup/ops.pem"], copies["backups/etc/kv-backup/ca.crt"] = "ops.pem", "ca.crt"
		copies["monitor/etc/prometheus/raft-ca.crt"] = "ca.crt"
	}
	for file, original := range copies {
		if readText(d.t, d.file("", file)) != readText(d.t, d.file("ops", "kv-cluster/"+original)) {
			d.t.Fatalf("%s differs from the operator's %s", file, original)
		}
	}
	for _, machine := range allMachines {
		if slices.Contains(members, machine) {
			expect("the join list of "+machine, setting(machine, "etc/kv.env", "JOIN"), strings.Join(addresses, ","))
		} else if d.systemd.process(machine+"/kv").Current() != nil {
			d.t.Fatalf("%s still runs", machine)
		}
	}
	expect("the timer's list", setting("backups", "etc/kv-backup.env", "URLS"), strings.Join(timersList, " "))
	expect("the list of members", d.run(`raftctl status $(addresses) | awk '$2 ~ /:[0-9]+$/ { print $1 }' | sort`),
		strings.Join(slices.Sorted(slices.Values(members)), "\n")+"\n")
	if _, ok := d.systemd.activeTimers.Load("backups/kv-backup.timer"); !ok {
		d.t.Fatal("the backup timer is stopped")
	}
	d.run("ssh backups systemctl start kv-backup")
	d.awaitCalm(members...)
}

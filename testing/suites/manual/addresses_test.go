package manual

import (
	"fmt"
	"net/http"
	"os"
	"regexp"
	"strings"
	"testing"
)

// This file follows the manual when addresses change.

const refusedMove = "members.md#a-move-is-refused"

// After a change to host names, a refused server gets its place back: by a removal and an addition
// while there is a leader, and by a recovery while there is none. No write is lost.
func TestRefusedMove(t *testing.T) { withEitherTLS(t, testRefusedMove) }

func testRefusedMove(t *testing.T, d *deployment) {
	d.deploy()
	d.changeToHostNames()

	d.moveAstray(n3, "127.0.0.17")
	d.awaitStatus("raftctl remove")
	d.follow(blocksIn(manualSection(t, refusedMove))...)
	d.run("wait_until_well")

	d.moveAstray(n3, "127.0.0.18")
	d.await("a write that the refused server lacks", func() bool {
		code, _ := d.request(t.Context(), "PUT", n1, "/kv/1", "1")
		return code == http.StatusNoContent
	})
	must(t, d.systemd.process(n2+"/kv").Kill())
	d.awaitStatus("a change of its address needs a leader")

	// The manual has these steps for several survivors in prose.
	for _, id := range []string{n1, n3} {
		must(t, d.systemd.stop(id+"/kv"))
		d.run(fmt.Sprintf("cp -aL $SITE/%s//var/lib/kv %[1]s", id))
	}
	copies := " " + n1 + " " + n3
	if out, err := d.shell("raftctl recover" + copies); err == nil || !strings.Contains(out, "a move is refused") {
		t.Errorf("raftctl should refuse a quorum, and name the way out:\n%s", out)
	}
	command := inlineCommands(t, refusedMove, "raftctl recover[^`]*")[0]
	d.run(command + copies)
	d.run(command + " -yes" + copies)
	d.run("for id in $(ids); do move_aside $id; done")
	d.run("survivor=n1\ncp -a $survivor/. $SITE/$survivor//var/lib/kv")
	d.recoverFromStep(7)
	d.checkWrites([]int{1}, "the recovery")
	d.checkAgreement(firstServers)
}

// changeToHostNames follows the manual's change to host names. Only the first server has a name here,
// so the same steps first list it by its IP address.
func (d *deployment) changeToHostNames() {
	d.t.Helper()
	steps := procedure(d.t, "members.md#change-to-host-names")
	expectListed := func() {
		d.t.Helper()
		if out := d.run("raftctl status $(addresses)"); !regexp.MustCompile(n1 + " +" + regexp.QuoteMeta(d.address(n1, "7000"))).MatchString(out) {
			d.t.Fatalf("%s is not listed at %s:\n%s", n1, d.hosts[n1], out)
		}
	}
	d.setHost(n1, "127.0.0.1")
	d.follow(steps[1:]...)
	expectListed()

	d.hosts[n1] = firstHosts[n1]
	d.follow(steps...)
	expectListed()
}

// moveAstray records one new address for a stopped server, and starts it at another, on host.
func (d *deployment) moveAstray(id, host string) {
	d.t.Helper()
	d.run("server=" + id)
	must(d.t, d.systemd.stop(id+"/kv"))
	d.setHost(id, spareHost)
	// kv calls AddVoter for this request. With a secret only the leader takes it.
	const record = `curl_with_token token $(leader_last | tail -n 1) /cluster/join --fail-with-body ` +
		`-d "{\"id\": \"$server\", \"raft_addr\": \"$(address_of $server)\"}"`
	d.await("a leader to record the move", func() bool {
		_, err := d.shell(record)
		return err == nil
	})
	d.hosts[id] = host
	d.run("host=" + host + blockWith(d.t, "members.md#move-a-server", "install_server"))
	must(d.t, d.systemd.start(id+"/kv"))
}

// awaitStatus waits until the report of raftctl status contains a text.
func (d *deployment) awaitStatus(text string) {
	d.t.Helper()
	d.await("a report with "+text, func() bool {
		out, _ := d.shell("raftctl status $(addresses)")
		return strings.Contains(out, text)
	})
}

// setHost changes a server's line in the operator's list.
func (d *deployment) setHost(id, host string) {
	d.t.Helper()
	d.hosts[id] = host
	d.run(fmt.Sprintf("sed -i 's/^%s .*/%[1]s %s/' servers", id, host))
}

// replaceMachine destroys a server's machine, and prepares one on host that has an empty volume.
func (d *deployment) replaceMachine(id, host string) {
	d.t.Helper()
	must(d.t, d.systemd.process(id+"/kv").Kill())
	must(d.t, os.RemoveAll(d.file(id, "")))
	must(d.t, os.MkdirAll(d.file(id, "var/lib/kv"), 0o700))
	d.setHost(id, host)
	for _, command := range inlineCommands(d.t, "backups.md#replace-a-lost-machine", "[^`]* ID") {
		d.run(strings.NewReplacer("ID", id, " && ", "\n").Replace(command))
	}
}

// recoverFromStep follows the recovery from a lost quorum, from the step with that number on.
func (d *deployment) recoverFromStep(first int) {
	d.t.Helper()
	const target = "lost-quorum.md#recover-from-the-survivors"
	const updateLists = "members.md#update-the-lists-of-servers"
	steps := stepNumber.Split(manualSection(d.t, target), -1)
	for _, step := range steps[first:] {
		switch {
		case strings.Contains(step, "```sh"):
			d.run(blocksIn(step)[0].commands)
		case strings.HasPrefix(step, "Repeat `raftctl status"):
			servers := len(strings.Fields(d.run("ids")))
			d.await("all servers to be up to date", func() bool {
				out, err := d.shell("raftctl status $(addresses)")
				return err == nil && strings.Count(out, "  up to date") == servers
			})
		case strings.Contains(step, "raftctl demote"):
			if _, err := d.shell("grep -qsx $survivor replicas"); err == nil {
				d.awaitStatus("raftctl demote")
				d.run(inlineCommands(d.t, target, "raftctl demote[^`]*")[0])
			}
		case strings.Contains(step, updateLists):
			d.follow(procedure(d.t, updateLists)...)
		}
	}
}

// inlineCommands returns the commands in the sentences of a section that match a pattern.
func inlineCommands(t *testing.T, target, pattern string) (commands []string) {
	t.Helper()
	for _, quoted := range regexp.MustCompile("`"+pattern+"`").FindAllString(manualSection(t, target), -1) {
		commands = append(commands, strings.Trim(quoted, "`"))
	}
	if len(commands) == 0 {
		t.Fatalf("%s has no command like %s", target, pattern)
	}
	return commands
}

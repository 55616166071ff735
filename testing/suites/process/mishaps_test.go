package main

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/hashicorp/raft/internal/testkit/need"
)

// This file pastes blocks of the manual into a shell that goes on after a failure, as an operator's
// does. No server runs.

// paste runs commands in a directory with the files "servers" and "token", and returns their output.
// Unless the commands redefine it, ssh only prints its arguments.
func paste(t *testing.T, commands ...string) string {
	t.Helper()
	need.Tools(t, "bash", "openssl")
	dir := t.TempDir()
	must(t, os.WriteFile(filepath.Join(dir, "servers"), []byte("n1 10.0.0.1\nn2 10.0.0.2\nn3 10.0.0.3\n"), 0o600))
	must(t, os.WriteFile(filepath.Join(dir, "token"), []byte("first token\n"), 0o600))
	script := readText(t, repository+"/deploy/kv-cluster.sh") + "ssh() { echo \"ssh $*\"; }\n" + strings.Join(commands, "\n") + "\ntrue"
	cmd := exec.CommandContext(t.Context(), "bash", "--norc", "-c", script)
	cmd.Dir = dir
	out, err := cmd.CombinedOutput()
	must(t, err)
	return string(out)
}

// blockWith returns the commands of the first block of a section that contains a text.
func blockWith(t *testing.T, target, text string) string {
	t.Helper()
	for _, b := range blocksIn(manualSection(t, target)) {
		if strings.Contains(b.commands, text) {
			return b.commands
		}
	}
	t.Fatalf("%s has no block with %q", target, text)
	return ""
}

// The leader refuses a removal if the cluster needs the server for its quorum.
func TestRefusedRemovalLeavesTheServerRunning(t *testing.T) {
	commands := []string{"raftctl() { return 2; }"}
	for _, b := range blocksIn(manualSection(t, "members.md#remove-a-server")) {
		commands = append(commands, b.commands)
	}
	if out := paste(t, append(commands, "ids")...); out != "n1\nn2\nn3\n" {
		t.Errorf("n3 should be untouched, and stay on the list:\n%s", out)
	}
}

// Installing fails at first if the new machine does not accept the operator's key yet.
func TestAddingAServerAgainListsItOnce(t *testing.T) {
	add := blockWith(t, "members.md#add-a-server", "install_server")
	out := paste(t, "new=n4 host=10.0.0.4", "ssh() { return 255; }", add, add, "grep -v KV_FLAGS n4.env")
	if want := "ID=n4\nHOST=10.0.0.4\nJOIN=10.0.0.1:7000,10.0.0.2:7000,10.0.0.3:7000,10.0.0.4:7000\n"; out != want {
		t.Errorf("the settings are\n%s\nwant\n%s", out, want)
	}
}

// When a connection ends, the remote command sees the end of its input, and goes on.
func TestInterruptedCopyKeepsTheOldFile(t *testing.T) {
	out := paste(t, `ssh() { head -c 5 | sh -c "chown() { :; }; $2" 2> /dev/null; }`,
		"mkdir etc && echo old > etc/token", "put token n1:etc/token kv 400 || echo failed", "cat etc/token")
	if out != "failed\nold\n" {
		t.Errorf("the copy should fail and keep the old file:\n%s", out)
	}
}

// The last step checks that the servers refuse old-token, so that must be the token to be revoked.
func TestInstallingTheTokenAgainKeepsTheOldOne(t *testing.T) {
	const target = "certificates.md#replace-the-token"
	out := paste(t, "ssh() { return 255; }", blockWith(t, target, "openssl rand"), blockWith(t, target, "/etc/kv.token"), "cat old-token")
	if out != "first token\n" {
		t.Errorf("old-token has %q", out)
	}
}

// An operator whose cluster already runs prepares the directory too.
func TestPreparingKeepsAnExistingToken(t *testing.T) {
	if out := paste(t, blockWith(t, "deployment.md#prepare-your-machine", "openssl rand"), "cat token"); out != "first token\n" {
		t.Errorf("the token is %q", out)
	}
}

// The first server on the list may be down.
func TestTransferBeforeARemovalAsksAllServers(t *testing.T) {
	out := paste(t, `raftctl() { echo "$*"; }`, "successor=n2", blockWith(t, "members.md#remove-a-server", "raftctl transfer"))
	if !strings.Contains(out, "10.0.0.2:7000") {
		t.Errorf("raftctl %s fails if n1 is down", strings.TrimSpace(out))
	}
}

// Servers that trust only the new CA refuse each other's certificates, and the operator's.
func TestNewCAIsNotInstalledWithoutTheOldOne(t *testing.T) {
	trustBoth := blockWith(t, "certificates.md#replace-the-ca", ">> ca.crt")
	if out := paste(t, "echo new > ca.crt", trustBoth); strings.Contains(out, "ssh ") {
		t.Errorf("without old-ca.crt, nothing should be installed:\n%s", out)
	}
}

// The machine still answers after the command, and then for a while it does not.
func TestRebootWaitsForTheNextBoot(t *testing.T) {
	const ssh = `ssh() { read -r answer; [ $answer != down ] || return 255; echo $answer; }`
	out := paste(t, ssh, "sleep() { :; }", `printf '%s\n' old down old down new unread | { reboot_machine n1 2> /dev/null && cat; }`)
	if out != "unread\n" {
		t.Errorf("the wait should end at the new boot ID, but these answers are left:\n%s", out)
	}
}

// ssh also fails if the operator interrupts it, or if the connection breaks during the restart.
func TestFailedRestartEndsTheLoop(t *testing.T) {
	out := paste(t, "raftctl() { :; }", `ssh() { [ $1 != n2 ] && echo $1; }`,
		"one_at_a_time restart_server || echo failed", "one_at_a_time restart_server n3")
	if out != "n1\nrestart_server has failed for n2; not tried: n3\nfailed\nn3\n" {
		t.Errorf("the loop should stop at n2, and go on only when asked:\n%s", out)
	}
}

// The receiving tar succeeds although the sending one could not read a file.
func TestFailedMoveKeepsTheOldMachinesSecrets(t *testing.T) {
	const ssh = `ssh() { case $2 in systemctl) echo 0 ;; tar) return 2 ;; *) echo "$2" ;; esac; }`
	out := paste(t, "server=n1 machine=spare", ssh, blockWith(t, "members.md#move-a-server", "tar "))
	if !strings.Contains(out, "tar ") || strings.Contains(out, "rm\n") {
		t.Errorf("nothing should be deleted:\n%s", out)
	}
}

// The other tests run only the function.
func TestPageMovesFilesAsideLikeTheFunction(t *testing.T) {
	shown := blockWith(t, "disks.md#move-a-server's-files-aside", "mktemp")
	if !strings.Contains(readText(t, repository+"/deploy/kv-cluster.sh"), strings.ReplaceAll(shown, "myservice", "kv")) {
		t.Errorf("move_aside differs from%s", shown)
	}
}

// A reboot may be under way although its command has failed, and the server still passes for well.
func TestFailedRebootCommandDoesNotEndTheWait(t *testing.T) {
	const ssh = `ssh() { [ $2 = cat ] || { echo "reboot $1"; return 1; }; echo old; }`
	out := paste(t, ssh, "sleep() { exit 0; }", "reboot_machine n1 2> /dev/null && echo waited")
	if out != "reboot n1\nwaited\n" {
		t.Errorf("the function should wait for the next boot:\n%s", out)
	}
}

func TestMissedCopyOfTheCAIsReported(t *testing.T) {
	out := paste(t, `put() { [ ${2%%:*} != n2 ]; }`, "install_ca || echo failed")
	if out != "install_ca has failed for n2\nfailed\n" {
		t.Errorf("the function should name n2, and fail:\n%s", out)
	}
}

// The step before has failed or was interrupted, so the original would run beside its copy.
func TestRunningServerIsNotCopied(t *testing.T) {
	const ssh = `ssh() { case "$*" in *MainPID*) echo 4711 ;; *) echo "ssh $*" ;; esac; }`
	if out := paste(t, "server=n1 machine=spare", ssh, blockWith(t, "members.md#move-a-server", "tar ")); out != "" {
		t.Errorf("nothing should be copied or deleted:\n%s", out)
	}
}

// ssh joins its arguments, and the remote shell splits them again.
func TestAlertmanagerGetsItsArgumentsUnchanged(t *testing.T) {
	out := paste(t, `ssh() { shift; eval "$*"; }`, `amtool() { shift; printf '%s\n' "$@"; }`,
		`ask_alertmanager '--comment=new kernel' 'alertname=~RaftA|RaftB'`)
	if out != "--comment=new kernel\nalertname=~RaftA|RaftB\n" {
		t.Errorf("amtool has got:\n%s", out)
	}
}

// A host needs its restart even if its drain fails. Another host may fail during the drain.
func TestRestartOfHostsChecksAgainAndStopsAtAFailure(t *testing.T) {
	const raftctl = `raftctl() { case $1$2 in drain*) echo drain; return 2 ;; *-restart) echo check ;; esac; }`
	out := paste(t, raftctl, "ssh() { return 255; }", blockWith(t, "hosts.md#restart-hosts", "drain"))
	if out != "check\ndrain\ncheck\nrestart_host has failed for n1; not tried: n2 n3\n" {
		t.Errorf("the loop should check n1 twice, and stop there:\n%s", out)
	}
}

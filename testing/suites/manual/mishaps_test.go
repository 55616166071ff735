package manual

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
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

func TestWrongListOfReplicasInstallsNoVoter(t *testing.T) {
	for _, list := range []string{`n2,n3\n`, `n2 n3\n`, `n3\302\240\n`, `n\0003\000`} {
		if out := paste(t, "printf '"+list+"' > replicas", "install_server n3"); strings.Contains(out, "ssh") || !strings.Contains(out, "line 1 of the file replicas") {
			t.Errorf("%s:\n%s", list, out)
		}
	}
	if out := paste(t, `printf '\357\273\277n2\r\n\r\nn3 # far\r\n' > replicas`, "list_replicas"); out != "n2\nn3\n" {
		t.Errorf("the replicas are %q", out)
	}
}

// Without bracketed paste, the rest of a block waits in the shell's input, where ssh can read it.
func TestPastedBlocksRunWhole(t *testing.T) {
	const standIns = `
ssh() { [ ! /dev/stdin -ef block ] || cat >> swallowed; echo 0; }
for name in raftctl curl openssl kubectl go put issue; do eval "$name() { :; }"; done
sleep() { exit; }
touch issue.sh swallowed ca.crt old-ca.crt
export HOME=$PWD new=n3 old=n3 server=n3 survivor=n3 machine=n3 host=localhost backup=b
export -f $(compgen -A function)`
	names := []string{"ssh"}
	for _, m := range regexp.MustCompile(`(?m)^(\w+)\(\)`).FindAllStringSubmatch(readText(t, repository+"/deploy/kv-cluster.sh"), -1) {
		names = append(names, m[1])
	}
	mayCallSSH := regexp.MustCompile(`\b(` + strings.Join(names, "|") + `)\b`)
	pages, err := filepath.Glob(repository + "/docs/guides/*.md")
	must(t, err)
	for _, page := range pages {
		for _, text := range fence.FindAllString(readText(t, page), -1) {
			if !strings.Contains(text, "```sh") || !mayCallSSH.MatchString(text) {
				continue
			}
			commands := blocksIn(text)[0].commands
			if isOneLine := !strings.Contains(strings.TrimSpace(commands), "\n"); isOneLine {
				continue
			}
			save := "cat > block <<'BLOCK'" + commands + "BLOCK"
			if lost := paste(t, standIns, save, "bash --norc < block &> /dev/null", "cat swallowed"); lost != "" {
				t.Errorf("in %s, ssh swallows\n%s", filepath.Base(page), lost)
			}
		}
	}
}

func TestListOfServersMayComeFromAnyEditor(t *testing.T) {
	const write = `printf '\357\273\277n1 10.0.0.1\r\n\r\n# n9 gone\r\n n2\tkv2.test # rack 2\r\nn3 [fd00::3]' > servers`
	add := blockWith(t, "members.md#add-a-server", "install_server")
	issue := blockWith(t, "certificates.md#issue-the-certificates", "issue.sh")
	for commands, want := range map[string]string{
		"ids; host_of n1":                     "n1\nn2\nn3\n10.0.0.1\n",
		"join_list":                           "10.0.0.1:7000,kv2.test:7000,[fd00::3]:7000\n",
		"unlist n1; ids; grep -c '#' servers": "n2\nn3\n2\n",
		"new=n4 host=kv4.test; install_server() { ids; }" + add:                             "n1\nn2\nn3\nn4\n",
		"openssl() { :; }; {" + issue + "} 2> /dev/null; sed -n s/subjectAltName=//p *.ext": "DNS:n1,IP:10.0.0.1\nDNS:n2,DNS:kv2.test\nDNS:n3,IP:fd00::3\nDNS:ops\n",
	} {
		if out := paste(t, write, commands); out != want {
			t.Errorf("%s\nprints %q, want %q", commands, out, want)
		}
	}
}

// An empty or partial list would end the monitoring and the backups.
func TestWrongListOfServersReachesNoMachine(t *testing.T) {
	for _, line := range []string{"n4", "n4 10.0.0.4n5 10.0.0.5", "n4 10.0.0.4:7000", "n4, 10.0.0.4", "n3 10.0.0.4", "n4\u00a0 10.0.0.4",
		"-oUser=x 10.0.0.4", "n4 -oUser=x", "$(id) 10.0.0.4", "../n4 10.0.0.4", "n4 [fd00::4$(id)]", "n4 [a-z]"} {
		for _, b := range blocksIn(manualSection(t, "members.md#update-the-lists-of-servers")) {
			out := paste(t, "echo '"+line+"' >> servers", b.commands)
			if !strings.Contains(out, "line 4 of the file servers") || strings.Contains(out, "ssh ") {
				t.Errorf("the line %q should stop%s\nThe output is:\n%s", line, b.commands, out)
			}
		}
	}
}

func TestServerWithoutSudoIsNotStopped(t *testing.T) {
	if out := paste(t, `ssh() { [ $2 != sudo ] && echo "$*"; }`, "move_aside n1 || echo failed"); out != "failed\n" {
		t.Errorf("move_aside should only fail:\n%s", out)
	}
}

// The leader refuses a removal if the cluster needs the server for its quorum.
func TestRefusedRemovalLeavesTheServerRunning(t *testing.T) {
	commands := []string{"raftctl() { [ $1 != remove ]; }"}
	for _, b := range blocksIn(manualSection(t, "members.md#remove-a-server")) {
		commands = append(commands, b.commands)
	}
	if out := paste(t, append(commands, "ids")...); out != "n1\nn2\nn3\n" {
		t.Errorf("n3 should be untouched, and stay on the list:\n%s", out)
	}
}

// Installing fails at first if the host is mistyped, or does not accept the operator's key yet.
func TestAddingAServerAgainListsItOnce(t *testing.T) {
	add := blockWith(t, "members.md#add-a-server", "install_server")
	out := paste(t, "new=n4 host=10.0.0.44", "ssh() { return 255; }", add, "host=10.0.0.4", add, add, "grep -v KV_FLAGS n4.env")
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
	const ssh = `ssh() { read -r answer <&3; [ $answer != down ] || return 255; echo $answer; }`
	out := paste(t, ssh, "sleep() { :; }", `printf '%s\n' old down old down new unread | { reboot_machine n1 3<&0 2> /dev/null && cat; }`)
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

// A secret that is left beside certificates must not make the functions speak plain HTTP.
func TestSecretIsUsedOnlyWithoutCertificates(t *testing.T) {
	functions := readText(t, repository+"/deploy/kv-cluster.sh")
	for files, want := range map[string]string{
		"secret": "http", "secret ca.crt": "https", "secret ops.pem": "https", "ca.crt ops.pem": "https", "token": "https",
	} {
		if got := paste(t, "touch "+files, functions, "scheme"); got != want+"\n" {
			t.Errorf("with %s the scheme is %q, want %s", files, got, want)
		}
	}
}

// The secret has come after the functions were loaded, so the server would get flags without files.
func TestNoServerIsInstalledBesideAnUnusedSecret(t *testing.T) {
	out := paste(t, "touch secret", "install_server n1 || echo failed")
	if strings.Contains(out, "ssh ") || !strings.HasSuffix(out, "load them again\nfailed\n") {
		t.Errorf("the function should only refuse:\n%s", out)
	}
}

// With a secret the HTTP port is plain, so no command of a guide may send the token or a backup there
// from the operator's machine.
func TestSecretKeepsTokenAndBackupsOffPlainHTTP(t *testing.T) {
	const standIns = `raftctl() { echo "raftctl $* ${RAFTCTL_TOKEN_FILE-}"; }; curl() { echo "curl $*"; }; gzip() { :; }`
	functions := readText(t, repository+"/deploy/kv-cluster.sh") + "ssh() { :; }"
	pages, err := filepath.Glob(repository + "/docs/guides/*.md")
	must(t, err)
	sensitive, checked := regexp.MustCompile(`raftctl (backup|restore)|Bearer|curl_with_token`), 0
	for _, page := range pages {
		for _, m := range fence.FindAllStringSubmatch(readText(t, page), -1) {
			if m[2] != "sh" || !sensitive.MatchString(m[3]) {
				continue
			}
			checked++
			out := paste(t, "touch secret old-token", functions, standIns, "server=n2 via=n1", m[3])
			if strings.Contains(out, "http://") || strings.Contains(out, "/token") {
				t.Errorf("%s:%s\nruns:\n%s", page, m[3], out)
			}
		}
	}
	if checked == 0 {
		t.Error("the guides have no such command")
	}
}

package manual

import (
	"context"
	"fmt"
	"maps"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/raft/internal/testkit/child"
	"github.com/hashicorp/raft/internal/testkit/need"
	"github.com/hashicorp/raft/testing/suites/internal/program"
)

// This file runs the commands of the manual's pages, with the files in deploy, on simulated
// machines. It substitutes only these things:
//
//   - A machine is a directory, and the ports are others.
//   - Where the reader chooses IDs and addresses, the test chooses others than the examples, so a
//     command that has one of the examples built in fails.
//   - The programs are built once, and run as the test's user.
//   - The test does the work of systemctl, from the installed units and their environment files.
//     It also stands in for node_exporter, the pager and the chat.
//   - sleep lasts 0.1 s. Prometheus and Alertmanager wait for less time too, see fasterAlerts
//     and pageSooner.

// These are the IDs of the servers that the manual calls n1 to n5. Its r1 has the ID of n4.
const n1, n2, n3, n4, n5 = "alder", "birch", "cedar", "hazel", "larch"

// A server moves to this machine.
const spareHost, spareMachine = "127.0.0.16", "root@" + spareHost

var (
	firstServers = []string{n1, n2, n3}
	allMachines  = []string{"ops", "backups", "monitor", n1, n2, n3, n4, n5, spareMachine}
	firstHosts   = map[string]string{n1: "localhost", n2: "127.0.0.12", n3: "127.0.0.13", n4: "127.0.0.14", n5: "127.0.0.15"}

	// choice matches the lines that a reader edits: the list of servers, and plain assignments.
	choice     = regexp.MustCompile(`(?m)^(printf .* > servers|(\w+=[\w.@=]+ ?)+)$`)
	ownChoices = strings.NewReplacer("n1", n1, "n2", n2, "n3", n3, "n4", n4, "n5", n5, "r1", n4,
		"10.0.0.1", firstHosts[n1], "10.0.0.2", firstHosts[n2], "10.0.0.3", firstHosts[n3],
		"kv1.example.com", firstHosts[n1], "kv2.example.com", firstHosts[n2], "kv3.example.com", firstHosts[n3],
		"kv4.example.com", firstHosts[n4], "kv5.example.com", firstHosts[n5],
		"10.0.0.6", spareHost, "10.0.0.9", "127.0.0.1", "RaftServerStaysDown", "RaftNoLeader")
)

// A deployment has the machines of the manual. That of the operator is "ops".
type deployment struct {
	t       *testing.T
	dir     string
	hosts   map[string]string // by the ID of the server
	local   *strings.Replacer // replaces the manual's ports, paths and durations
	systemd *systemd
	pager   *pager
	client  *http.Client

	hasSecret bool // in place of certificates
}

// withEitherTLS runs a test on a deployment with certificates, and on one with a secret.
func withEitherTLS(t *testing.T, test func(*testing.T, *deployment)) {
	t.Parallel()
	for name, hasSecret := range map[string]bool{"certificates": false, "secret": true} {
		t.Run(name, func(t *testing.T) {
			d := newDeployment(t)
			d.hasSecret = hasSecret
			test(t, d)
		})
	}
}

// url returns the URL of a path on a server's HTTP port.
func (d *deployment) url(id, path string) string {
	if d.hasSecret {
		return "http://" + d.address(id, "8000") + path
	}
	return "https://" + d.address(id, "8000") + path
}

func newDeployment(t *testing.T) *deployment {
	need.Slow(t)
	need.Tools(t, "bash", "curl", "flock", "openssl", "promtool", "prometheus", "amtool", "prometheus-alertmanager")
	t.Parallel()
	d := &deployment{t: t, dir: t.TempDir(), hosts: maps.Clone(firstHosts), pager: newPager(t)}
	d.systemd = newSystemd(d)
	free := child.FreeAddrs(t, 4)
	port := func(address string) string { return address[strings.LastIndex(address, ":"):] }
	// The paths become relative, because each command runs in the directory of its machine.
	d.local = strings.NewReplacer(append([]string{
		"/etc/", "etc/", "/var/lib/", "var/lib/", "/usr/local/bin/", "usr/local/bin/", "/proc/sys/kernel/random/", "",
		":9100", port(d.systemd.server.URL), ":7000", port(free[0]), ":8000", port(free[1]),
		"localhost:9090", free[2], "localhost:9093", free[3],
		"https://pager.example.com", d.pager.url + "/pager", "https://chat.example.com", d.pager.url + "/chat",
	}, fasterAlerts...)...)

	for name, source := range map[string]string{"kv": defaultKV, "raftctl": repository + "/cmd/raftctl"} {
		_, err := program.Build(t.Context(), source, d.file("built", name), false)
		must(t, err)
	}
	for _, machine := range allMachines {
		must(t, os.MkdirAll(d.file(machine, "usr/local/bin"), 0o755))
		d.write(machine, "boot_id", "first")
	}
	files, err := os.ReadDir(repository + "/deploy")
	must(t, err)
	for _, file := range files {
		d.write("ops", "clone/deploy/"+file.Name(), pageSooner(readText(t, repository+"/deploy/"+file.Name())))
	}
	for name, unit := range packagedUnits {
		d.write("monitor", "etc/systemd/system/"+name, unit)
	}
	d.write("ops", "shell", "cd clone")
	return d
}

func (d *deployment) file(machine, name string) string { return filepath.Join(d.dir, machine, name) }

// write creates a file on a machine, with the substitutions.
func (d *deployment) write(machine, name, text string) {
	must(d.t, os.MkdirAll(filepath.Dir(d.file(machine, name)), 0o755))
	must(d.t, os.WriteFile(d.file(machine, name), []byte(d.local.Replace(text)), 0o644))
}

// address returns what stands for one of the manual's ports on a server.
func (d *deployment) address(id, port string) string {
	return d.local.Replace(net.JoinHostPort(d.hosts[id], port))
}

func (d *deployment) await(what string, isDone func() bool) {
	d.t.Helper()
	for end := time.Now().Add(recovery); !isDone(); time.Sleep(50 * time.Millisecond) {
		if time.Now().After(end) {
			d.t.Fatalf("timed out waiting for %s", what)
		}
	}
}

// standIns precedes each block of commands. Like the real ssh, this one reads all of its input, and
// starts a shell that has neither the operator's variables nor the functions. The file "shell"
// carries those, and the directory, from one block to the next.
const standIns = `
ssh() (
	cd "$SITE/$1" || exit 255
	trap 'cat > /dev/null' EXIT
	shift
	unset RAFTCTL_TLS RAFTCTL_TOKEN_FILE
	PATH=$PWD/usr/local/bin:${PATH#*:} bash -c "$(declare -f systemctl apt-get sudo getent useradd chown sync); $*"
)
systemctl() { curl -sS --noproxy '*' --fail-with-body "$SYSTEMD/${PWD##*/}/$1/${*: -1}?$2"; }
apt-get() { [ $1 = update ] || systemctl enable "${*: -1}"; }
sudo() { "${@:3}"; }
getent() { false; }
useradd() { :; }
chown() { :; }
sync() { :; }
sleep() { command sleep 0.1; }
go() {
	local file=$HOME/usr/local/bin/raftctl
	[ $1 = install ] || file=${*: -2:1}
	mkdir -p "${file%/*}" && cp "$SITE/built/${file##*/}" "$file"
}
save_shell() {
	declare -p old new host successor server machine survivor via backup bad silence RAFTCTL_TLS RAFTCTL_TOKEN_FILE || :
	declare -f
	printf 'cd %q' "$PWD"
} > ~/shell 2> /dev/null
. ~/shell
trap save_shell EXIT
`

// command returns a command that runs on a machine.
func (d *deployment) command(ctx context.Context, machine string, env []string, args ...string) *exec.Cmd {
	cmd := exec.CommandContext(ctx, args[0], args[1:]...)
	cmd.Dir, cmd.WaitDelay = d.file(machine, ""), time.Second
	cmd.Env = append(env, "PATH="+d.file(machine, "usr/local/bin")+":"+os.Getenv("PATH"))
	return cmd
}

var (
	otherSite = regexp.MustCompile(`https?://[a-z][\w.-]*|\b10\.0\.0\.\S*|\bkv\d\.example\S*|\b[nr]\d\b`)

	// dryRun matches a command that exits with 2 because it lacks -yes.
	dryRun = regexp.MustCompile(`(?m)^raftctl restore [^-].*$`)

	// mayLag matches the checks that change nothing, and whose answer takes a while to be right.
	mayLag = regexp.MustCompile(`promtool query|alert query`)
)

// shell pastes commands into the operator's shell.
func (d *deployment) shell(commands string) (output string, err error) {
	commands = d.local.Replace(choice.ReplaceAllStringFunc(commands, ownChoices.Replace))
	if name := otherSite.FindString(commands); name != "" {
		return "", fmt.Errorf("the test has no stand-in for %s", name)
	}
	commands = strings.ReplaceAll(commands, "&&\n", "; ") // bash -e ignores a failure before &&
	commands = dryRun.ReplaceAllString(commands, "$0 && exit 1 || [ $$? = 2 ]")
	ctx, cancel := context.WithTimeout(d.t.Context(), 2*recovery)
	defer cancel()
	env := []string{"SITE=" + d.dir, "HOME=" + d.file("ops", ""), "SYSTEMD=" + d.systemd.server.URL}
	cmd := d.command(ctx, "ops", env, "bash", "--norc", "-eu")
	cmd.Stdin = strings.NewReader(standIns + commands)
	out, err := cmd.CombinedOutput()
	return string(out), err
}

// run runs commands that must succeed, and returns their output.
func (d *deployment) run(commands string) string {
	d.t.Helper()
	out, err := d.shell(commands)
	if err != nil {
		d.t.Fatalf("%s\n%v\n%s", commands, err, out)
	}
	return out
}

// follow runs blocks of the manual, which must succeed and print what it shows.
func (d *deployment) follow(blocks ...block) {
	d.t.Helper()
	for _, b := range blocks {
		out, err := d.shell(b.commands)
		isWell := func() bool { return err == nil && (b.output == "" || endsAsShown(out, d.local.Replace(b.output))) }
		for end := time.Now().Add(recovery); !isWell() && mayLag.MatchString(b.commands) && time.Now().Before(end); {
			time.Sleep(250 * time.Millisecond)
			out, err = d.shell(b.commands)
		}
		if !isWell() {
			d.t.Fatalf("%s\nerror: %v\nThe output is:\n%s\nThe manual shows:%s", b.commands, err, out, b.output)
		}
	}
}

// openShell replaces the operator's shell by a new one, which is prepared as the manual says.
func (d *deployment) openShell() {
	d.t.Helper()
	d.write("ops", "shell", "")
	for _, step := range stepNumber.Split(manualSection(d.t, "deployment.md#prepare-your-machine"), -1) {
		if strings.Contains(step, "in each new shell") {
			d.follow(blocksIn(step)...)
		}
	}
}

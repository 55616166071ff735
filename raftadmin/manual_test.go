package raftadmin

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"maps"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"runtime"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/testkit/child"
	"github.com/hashicorp/raft/internal/testkit/need"
	"github.com/hashicorp/raft/raftnode"
	"github.com/hashicorp/raft/raftwal"
	"github.com/hashicorp/raft/testing/rafttest"
)

// This file runs the commands of the manual's pages for operators, with and without TLS. Those that
// need kv, Prometheus or the backup timer run in testing/suites/manual.

// operatorPages are the pages on a single cluster, in the order in which their commands are run.
var operatorPages = []string{
	"reference/raftctl.md", "guides/troubleshooting.md", "guides/upgrades.md", "guides/backups.md",
	"guides/disks.md", "guides/lost-quorum.md", "guides/damaged-files.md", "guides/divergence.md", "guides/monitoring.md",
}

// readManual returns the text of some pages of the manual.
func readManual(t *testing.T, pages ...string) (text string) {
	t.Helper()
	for _, page := range pages {
		content, err := os.ReadFile("../docs/" + page)
		must(t, err)
		text += string(content)
	}
	return text
}

// blocksUnder returns the commands in a section of the guide to TLS.
func blocksUnder(t *testing.T, heading string) (all []string) {
	t.Helper()
	_, section, _ := strings.Cut(readManual(t, "guides/certificates.md"), "\n## "+heading+"\n")
	section, _, _ = strings.Cut(section, "\n## ")
	for _, m := range shellBlock.FindAllStringSubmatch(section, -1) {
		all = append(all, m[2])
	}
	if len(all) == 0 {
		t.Fatalf("the guide has no commands under %q", heading)
	}
	return all
}

// captures returns the first group of every match of pattern.
func captures(pattern, text string) (all []string) {
	for _, m := range regexp.MustCompile(pattern).FindAllStringSubmatch(text, -1) {
		all = append(all, m[1])
	}
	return all
}

var shellBlock = regexp.MustCompile("(?ms)^( *)```sh\n(.*?)^ *```")

// procedures returns the blocks of commands in a text. The blocks of one numbered procedure count
// as one.
func procedures(text string) (all []string) {
	for part := range strings.SplitSeq(text, "\n1. ") {
		hasSteps := false
		for _, m := range shellBlock.FindAllStringSubmatch(part, -1) {
			isStep := m[1] != ""
			if isStep && hasSteps {
				all[len(all)-1] += m[2]
			} else {
				all = append(all, m[2])
			}
			hasSteps = isStep
		}
	}
	return all
}

// No block of commands in the repository's pages has another raftctl command before one with -yes.
// An operator who pastes a block therefore sees the result of a dry run first.
func TestNoBlockGoesOnToYes(t *testing.T) {
	confirmed := 0
	must(t, filepath.WalkDir("..", func(path string, _ fs.DirEntry, err error) error {
		if err != nil || filepath.Ext(path) != ".md" {
			return nil // another package's test may remove its files meanwhile
		}
		page, err := os.ReadFile(path)
		for _, m := range shellBlock.FindAllStringSubmatch(string(page), -1) {
			if before, _, ok := strings.Cut(m[2], " -yes"); ok {
				confirmed++
				if strings.Count(before, "raftctl ") > 1 {
					t.Errorf("%s has a block that goes on to -yes:\n%s", path, m[2])
				}
			}
		}
		return err
	}))
	if confirmed == 0 {
		t.Error("no block has -yes")
	}
}

// The manual's commands work when they are run in order against one cluster, and the cluster is
// healthy again after each block.
func TestManual(t *testing.T) {
	need.Slow(t)
	needTools(t, "bash", "curl")
	t.Parallel()
	t.Run("TLS", func(t *testing.T) { testManual(t, true) })
	t.Run("plain", func(t *testing.T) { testManual(t, false) })
}

var (
	// needsDeployment matches the commands that are left to testing/suites/manual, most of them for
	// the machines and the files that the checklist sets up.
	needsDeployment = regexp.MustCompile(`ssh (backups|monitor) |put bin/|ask_alertmanager|reboot_machine|do move_aside|mktemp`)
	timerCommand    = regexp.MustCompile(`ssh backups systemctl \w+ kv-backup.timer`)
)

func testManual(t *testing.T, hasTLS bool) {
	t.Parallel()
	manual, s := readManual(t, operatorPages...), newSite(t, hasTLS)
	blocks := procedures(manual)
	if len(blocks) < 10 {
		t.Fatalf("found only %d blocks of commands", len(blocks))
	}
	s.run(t, "..", blocks[0]) // installs raftctl
	s.awaitHealth()
	s.propose("kept")
	for i, block := range blocks[1:] {
		block = timerCommand.ReplaceAllString(block, "")
		checkMoved := func() {}
		switch {
		case needsDeployment.MatchString(block):
			continue
		case strings.Contains(block, "raftctl restore"):
			s.run(t, s.dir, "cp backup.snap $backup")
			s.propose("written after the backup")
		case strings.Contains(block, "raftctl recover"):
			for _, id := range []string{"n2", "n3"} {
				must(t, errors.Join(s.systemctl("stop", id), os.RemoveAll(filepath.Join(s.dir, id, "myservice"))))
			}
		case strings.Contains(block, "move_aside"):
			checkMoved = s.expectEmptiedInPlace("n3")
		}
		if !t.Run(fmt.Sprint(i+1), func(t *testing.T) { s.run(t, s.dir, block) }) {
			return
		}
		checkMoved()
		s.awaitHealth()
	}
	s.propose("last")
	if got := fmt.Sprintf("%s", s.running()["n3"].fsm.Logs()); got != "[kept last]" {
		t.Errorf("the state is %s, want [kept last]", got)
	}
}

// setUpTLS follows the guide to TLS, for the machines n1 to n4, and serves the handlers by HTTPS.
func (s *site) setUpTLS(handlers http.Handler) {
	needTools(s.t, "openssl")
	s.hasGuidesTLS = true
	s.write("servers", []byte("n1 127.0.0.1\nn2 127.0.0.1\nn3 127.0.0.1\nn4 127.0.0.1\n"))
	guide := slices.Concat(blocksUnder(s.t, "Create a CA"), blocksUnder(s.t, "Issue the certificates"), blocksUnder(s.t, "Install the files"))
	s.run(s.t, s.dir, strings.Join(guide, "")+"install_certificate n4")
	web := httptest.NewUnstartedServer(handlers)
	web.TLS = &tls.Config{GetConfigForClient: func(*tls.ClientHelloInfo) (*tls.Config, error) { return s.tlsOf("n1").Config() }}
	web.StartTLS()
	s.t.Cleanup(web.Close)
	s.secureWeb = web.URL
}

// tlsOf returns the settings of a server with the files that the guide has installed. They allow no
// plain connections. The result is nil on a site without those files.
func (s *site) tlsOf(id string) *raft.TransportTLS {
	if !s.hasGuidesTLS {
		return nil
	}
	dir := filepath.Join(s.dir, id, "etc", "myservice")
	return raftnode.TLSFiles(filepath.Join(dir, "server.pem"), filepath.Join(dir, "ca.crt"))
}

// expectEmptiedInPlace returns a function which checks that a server's log has been moved aside,
// and that its directory, which may be a mount point, has stayed. It then starts the server again.
func (s *site) expectEmptiedInPlace(id string) (check func()) {
	dir := filepath.Join(s.dir, id, "myservice")
	oldDir, err1 := os.Stat(dir)
	oldLog, err2 := os.Stat(filepath.Join(dir, "log"))
	must(s.t, errors.Join(err1, err2))
	isAt := func(old fs.FileInfo, pattern string) bool {
		paths, _ := filepath.Glob(filepath.Join(dir, pattern)) // the pattern is valid
		return slices.ContainsFunc(paths, func(path string) bool {
			info, err := os.Stat(path)
			return err == nil && os.SameFile(info, old)
		})
	}
	return func() {
		if !isAt(oldDir, ".") || !isAt(oldLog, "damaged-*/log") {
			s.t.Errorf("the directory of %s has moved, or its old log has not", id)
		}
		must(s.t, s.systemctl("start", id))
	}
}

func needTools(t *testing.T, names ...string) {
	t.Helper()
	for _, name := range names {
		if name == "bash" && runtime.GOOS == "windows" {
			t.Skip("the shell commands use the paths of Unix")
		}
		need.Tools(t, name)
	}
}

// site simulates the machines n1 to n4 that the manual's examples use. For each machine, the
// directory dir/ID stands in for /var/lib, and dir/ID/etc for /etc. In their paths, kv becomes
// myservice, as in the guide to hosts.
type site struct {
	t         *testing.T
	dir       string
	addresses []string // Raft addresses
	web       string   // URL that serves /ID/raft/ and /ID/systemctl/VERB
	choices   string   // the lines that have set variables so far

	hasGuidesTLS bool   // setUpTLS was called
	secureWeb    string // URL that serves /ID/raft/ by HTTPS then

	mu       sync.Mutex
	services map[string]service
}

type service struct {
	*raftnode.Node
	fsm *rafttest.MockFSM
}

func newSite(t *testing.T, hasTLS bool) *site {
	mux := http.NewServeMux()
	web := httptest.NewServer(mux)
	s := &site{t: t, dir: t.TempDir(), addresses: child.FreeAddrs(t, 4), web: web.URL, services: map[string]service{}}
	t.Cleanup(func() {
		for _, service := range s.running() {
			stop(t, service.Node)
		}
		web.Close()
	})
	mux.HandleFunc("/{id}/raft/", func(w http.ResponseWriter, r *http.Request) {
		(&Handler{Raft: s.running()[r.PathValue("id")].Raft, Authorize: requireToken}).ServeHTTP(w, r)
	})
	mux.HandleFunc("/{id}/systemctl/{verb}", func(w http.ResponseWriter, r *http.Request) {
		respond(w, "", s.systemctl(r.PathValue("verb"), r.PathValue("id")))
	})
	if hasTLS {
		s.setUpTLS(mux)
	}
	s.write("token", []byte("me\n"))
	must(t, errors.Join(s.systemctl("start", "n1"), s.systemctl("start", "n2"), s.systemctl("start", "n3")))
	return s
}

func (s *site) write(name string, content []byte) {
	must(s.t, os.WriteFile(filepath.Join(s.dir, name), content, 0o600))
}

func (s *site) running() map[string]service {
	s.mu.Lock()
	defer s.mu.Unlock()
	return maps.Clone(s.services)
}

// systemctl starts, stops or restarts a server. Enabling a server starts it.
func (s *site) systemctl(verb, id string) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if old, ok := s.services[id]; ok && (verb == "stop" || verb == "restart") {
		stop(s.t, old.Node)
		delete(s.services, id)
	}
	if _, runs := s.services[id]; runs || verb == "stop" {
		return nil
	}
	n, dir := int(id[1]-'0'), filepath.Join(s.dir, id, "myservice")
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return err
	}
	log, err := raftwal.New(raftwal.Options{Dir: filepath.Join(dir, "log"), NoSync: true})
	if err != nil {
		return err
	}
	fsm := new(rafttest.MockFSM)
	node, err := raftnode.Open(raftnode.Config{
		ID: id, Dir: dir, Advertise: s.addresses[n-1], Join: s.addresses[:max(3, n)], Store: raftnode.Store{Log: log},
		TLS:    s.tlsOf(id),
		Logger: slog.New(slog.NewTextHandler(s.t.Output(), nil)).With("server", id),
	}, fsm)
	if err == nil {
		s.services[id] = service{node, fsm}
	}
	return err
}

// prelude is a shell script that precedes each block of the manual. It redirects ssh to the test's
// servers, where it drops raftctl's variables, lets sudo and chown keep the user, and shortens
// sleep. It loads the manual's functions for the servers n1 to n3, and builds raftctl with the
// tests' limit for a slow disk. Like an operator, it repeats a call of raftctl that has timed out.
// The port of a stopped server refuses at once, so only a pause of the servers causes that.
const prelude = `
. "$FUNCTIONS"
unset RAFTCTL_TLS
ids() { printf '%s\n' n1 n2 n3; }
addresses() { printf '%s\n' $ADDRESSES; }
address_of() { addresses | sed -n "${1#n}p"; }
url_of() { echo "$HANDLERS/$1/raft/"; }
urls() { for id in $(ids); do url_of $id; done; }
update_join_lists() { :; }
backup=kv-20260131-031700-42.snap
ssh() {
	local id=$1; shift
	if [ "$1" = systemctl ]; then curl -sS --fail-with-body "$SITE/$id/systemctl/$2"; return; fi
	local line=${*/\/var\/lib/$id}
	line=${line//\/kv//myservice}
	(unset RAFTCTL_TLS RAFTCTL_TOKEN_FILE; eval "${line//\/etc/$PWD/$id/etc}")
}
chown() { :; }
sudo() { "${@:3}"; }
sh() { sed "s|/var/lib/[a-z]*|$id/myservice|" | command sh -e; }
sleep() { command sleep 0.05; }
go() { command go "$1" -overlay raftadmin/testdata/overlay/overlay.json "${@:2}"; }
raftctl() {
	local output status deadline=$((SECONDS + 60))
	while
		output=$(command raftctl "$@" 2>&1) && status=0 || status=$?
		[[ $status != 0 && $output =~ ': timed out'|'transfer timeout' && $SECONDS -lt $deadline ]]
	do sleep 1; done
	echo "$output"
	return $status
}
eventually() {
	local output deadline=$((SECONDS + 60))
	until output=$("$@"); do
		[ $SECONDS -lt $deadline ] || { echo "$output"; return 1; }
		sleep 1
	done
	echo "$output"
}
PATH=$GOBIN:$PATH
`

// tlsArguments matches what docs/README.md tells operators without TLS to leave out.
var tlsArguments = regexp.MustCompile(` (RAFTCTL_TLS=|-tls )\S+| \$\(cacert\)`)

// dryRun matches the commands that exit with 2 because they lack -yes.
var dryRun = regexp.MustCompile(`(?m)^ *raftctl (restore [^-]|remove \$server ).*$`)

// plainStatus matches a request for the status that is not a step of a procedure. It is repeated
// until all is well, because a pause of the servers may cause an election.
var plainStatus = regexp.MustCompile(`(?m)^raftctl status \$\(addresses\)$`)

// choice matches a line with which the reader chooses a server for the following blocks.
var choice = regexp.MustCompile(`(?m)^\w+=n\d\n`)

// run runs a block of commands in dir, with raftctl's variables, and with the manual's addresses
// replaced by those of the site.
func (s *site) run(t *testing.T, dir, block string) {
	t.Helper()
	functions, err := filepath.Abs("../deploy/kv-cluster.sh")
	must(t, err)
	block = strings.ReplaceAll(block, "/usr/local/bin/raftctl", "raftctl")
	block = blocksUnder(t, "Give raftctl a certificate")[0] + s.choices + block
	s.choices = strings.Join(choice.FindAllString(block, -1), "")
	web := s.secureWeb
	if !s.hasGuidesTLS {
		web, block = s.web, tlsArguments.ReplaceAllString(block, "")
	}
	for i, address := range s.addresses {
		block = strings.ReplaceAll(block, fmt.Sprintf("10.0.0.%d:7000", i+1), address)
		block = strings.ReplaceAll(block, fmt.Sprintf("https://10.0.0.%d:8000", i+1), fmt.Sprintf("%s/n%d", web, i+1))
	}
	if strings.Contains(block, "10.0.0.") {
		t.Fatalf("the block uses an address that the test does not replace:\n%s", block)
	}
	block = strings.ReplaceAll(block, "&&\n", ";\n") // bash -e ignores a failure before &&
	block = dryRun.ReplaceAllString(block, "$0 && exit 1 || [ $$? = 2 ]")
	block = plainStatus.ReplaceAllString(block, "eventually $0")
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
	defer cancel()
	cmd := exec.CommandContext(ctx, "bash", "-euc", prelude+block)
	cmd.Dir, cmd.WaitDelay = dir, time.Minute
	// go install refuses to put a program for another architecture into GOBIN.
	cmd.Env = append(cmd.Environ(), "GOARCH=", "GOBIN="+s.dir, "SITE="+s.web, "no_proxy=127.0.0.1",
		"FUNCTIONS="+functions, "HANDLERS="+web, "ADDRESSES="+strings.Join(s.addresses[:3], " "))
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("%s%v\n%s", block, err, out)
	}
}

// awaitHealth waits until the running servers are exactly the members, and all are healthy voters
// that have caught up with the leader.
func (s *site) awaitHealth() {
	s.t.Helper()
	ctx, cancel := context.WithTimeout(s.t.Context(), time.Minute)
	defer cancel()
	for range time.Tick(20 * time.Millisecond) {
		r := collectFrom(ctx, s.running()["n1"].Raft)
		// The servers answer at different moments. Unless their logs end alike, the leader may have
		// answered just before it made an emptied voter a staging server.
		isUnready := func(s Server) bool {
			return !s.Voter || s.Status == nil || s.Behind == nil || *s.Behind > 0 || s.Status.LastIndex != r.leader().Status.LastIndex
		}
		if r.Health == Well && len(r.Servers) == len(s.running()) && !slices.ContainsFunc(r.Servers, isUnready) {
			return
		}
		if ctx.Err() != nil {
			s.t.Fatalf("the cluster is not healthy: %+v", r)
		}
	}
}

// propose writes a command and waits until n3 has applied it.
func (s *site) propose(command string) {
	s.t.Helper()
	n3 := s.running()["n3"]
	_, index, err := n3.Propose(s.t.Context(), []byte(command))
	must(s.t, err)
	must(s.t, n3.WaitApplied(s.t.Context(), index))
}

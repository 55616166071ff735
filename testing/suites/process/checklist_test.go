package main

import (
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"net/url"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/hashicorp/raft/internal/testkit/child"
	"github.com/hashicorp/raft/internal/testkit/need"
	"github.com/hashicorp/raft/testing/suites/internal/program"
)

// This file follows the checklist of docs/guides/deployment.md, with the commands of the manual's
// pages and the files in deploy. It substitutes only these things:
//
//   - A machine is a directory and two loopback ports. The operator's also takes the backups.
//   - The programs are built once, and run as the test's user.
//   - The test does the work of systemctl, from the installed units and their environment files.
//   - sleep lasts 0.1 s. The alert rules are evaluated every second, and wait 6 s in place of 2m.

const repository = "../../.."

// The checklist leads to a cluster that is encrypted, backed up and watched. It survives a rolling
// restart without a page, pages when two servers are lost, and recovers what the survivor had.
func TestChecklist(t *testing.T) {
	need.Slow(t)
	need.Tools(t, "bash", "curl", "flock", "openssl", "promtool", "prometheus")
	t.Parallel()
	d := newDeployment(t)
	d.followChecklist()
	d.await("the scrapes", func() bool { return d.count(`up{job="raft"} == 1`) == 3 })
	if status, _ := d.shell("ops", "raftctl status -tls= 10.0.0.1:7000"); !strings.Contains(status, "with TLS only") {
		t.Fatalf("the Raft port answers without TLS:\n%s", status)
	}

	w := d.startWriter()
	w.awaitProgress()
	d.run("ops", "systemctl start kv-backup")
	backups, _ := filepath.Glob(d.file("ops", "var/lib/kv-backup/*.snap"))
	if len(backups) != 2 {
		t.Fatalf("the backups are %q, want that of the checklist and a second one", backups)
	}

	d.run("ops", shellBlocks(manualSection(t, "upgrades.md"))[0])
	d.run("ops", "until raftctl status 10.0.0.1:7000; do sleep 1; done")
	w.awaitProgress()
	beforeLoss := int(w.next.Load())
	w.awaitProgress() // includes a write on n1, which then has all earlier ones
	const pages = `ALERTS{severity="critical", alertstate="firing"}`
	if d.count("max_over_time("+pages+"[1h])") != 0 {
		t.Fatal("a critical alert has fired before the outage")
	}

	for _, id := range []string{"n2", "n3"} {
		must(t, d.servers[id].Kill())
		must(t, os.RemoveAll(d.file(id, "var/lib/kv")))
	}
	acknowledged := w.stop()
	var had []int
	for i := range int(w.next.Load()) + 1 {
		if d.has("n1", i, "?consistency=stale") {
			had = append(had, i)
		} else if by := acknowledged[i]; by == "n1" || by != "" && i < beforeLoss {
			t.Errorf("n1 lacks write %d, which %s has acknowledged", i, by)
		}
	}
	d.await("the page", func() bool { return d.count(strings.Replace(pages, "{", `{alertname="RaftNoLeader", `, 1)) == 1 })

	d.run("ops", "raftctl inspect /var/lib/kv-backup/"+filepath.Base(backups[1]))
	for _, block := range shellBlocks(manualSection(t, "lost-quorum.md#recover-from-the-survivors")) {
		d.run("ops", block)
	}
	for _, id := range machines {
		d.await(id+" to serve", func() bool {
			code, _ := d.request(t.Context(), "GET", id, "/raft/ready", "")
			return code == http.StatusOK
		})
		for _, i := range had {
			if !d.has(id, i, "") {
				t.Fatalf("%s lacks write %d after the recovery", id, i)
			}
		}
	}
	d.await("the end of the page", func() bool { return d.count(pages) == 0 })
	t.Logf("all %d writes of the survivor are there", len(had))
}

var machines = []string{"n1", "n2", "n3"}

// A deployment has the machines of the servers, and the operator's, "ops".
type deployment struct {
	t       *testing.T
	dir     string
	servers map[string]*child.Server
	ports   map[string]*strings.Replacer // for each server, replaces the ports of the unit
	local   *strings.Replacer            // replaces the manual's addresses, paths and names
	profile string                       // the commands that each of the operator's shells begins with

	systemd    string // the URL that serves /MACHINE/VERB/UNIT
	prometheus string // its address
	client     *http.Client
}

func newDeployment(t *testing.T) *deployment {
	d := &deployment{t: t, dir: t.TempDir(), servers: map[string]*child.Server{}, ports: map[string]*strings.Replacer{}, prometheus: child.FreeAddrs(t, 1)[0]}
	for name, source := range map[string]string{"kv": defaultKV, "raftctl": repository + "/cmd/raftctl"} {
		_, err := program.Build(t.Context(), source, d.file("bin", name), false)
		must(t, err)
	}
	for _, id := range append([]string{"ops"}, machines...) {
		must(t, os.MkdirAll(d.file(id, "etc/systemd/system"), 0o755))
		must(t, os.CopyFS(d.file(id, "deploy"), os.DirFS(repository+"/deploy")))
	}
	// The paths become relative, because each command runs in the directory of its machine.
	pairs := []string{"/etc/", "etc/", "/var/lib/", "var/lib/", "/usr/local/bin/", d.dir + "/bin/", "myservice", "kv", "localhost:9090", d.prometheus}
	for _, id := range machines {
		addresses := child.FreeAddrs(t, 2)
		pairs = append(pairs, "10.0.0."+id[1:]+":7000", addresses[0], "10.0.0."+id[1:]+":8000", addresses[1])
		d.ports[id] = strings.NewReplacer("127.0.0.1:7000", addresses[0], "127.0.0.1:8000", addresses[1])
		d.servers[id] = d.newProcess(id)
	}
	d.local = strings.NewReplacer(append(pairs, "IP:10.0.0.$i", "IP:127.0.0.1", "HOST=10.0.0.1", "HOST=127.0.0.1")...)
	systemd := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		words := strings.Split(r.URL.Path, "/")
		if err := d.systemctl(words[1], words[2], words[3]); err != nil {
			http.Error(w, err.Error(), http.StatusInternalServerError)
		}
	}))
	t.Cleanup(systemd.Close)
	d.systemd = systemd.URL
	return d
}

// newProcess returns a process that ends with the test, which shows its log after a failure.
func (d *deployment) newProcess(name string) *child.Server {
	p := &child.Server{LogPath: filepath.Join(d.dir, name+".log")}
	d.t.Cleanup(func() {
		if err := p.Kill(); err != nil || d.t.Failed() {
			log, _ := p.LogSince(0)
			d.t.Errorf("%s: %v\n%s", name, err, log)
		}
	})
	return p
}

func (d *deployment) file(machine, name string) string { return filepath.Join(d.dir, machine, name) }

func readText(t *testing.T, file string) string {
	t.Helper()
	text, err := os.ReadFile(file)
	must(t, err)
	return string(text)
}

// manualSection returns the text up to the next heading at a link's target in docs/guides.
func manualSection(t *testing.T, target string) string {
	t.Helper()
	page, anchor, _ := strings.Cut(target, "#")
	text := readText(t, path.Join(repository, "docs/guides", cmp.Or(page, "deployment.md")))
	for section := range strings.SplitSeq(text, "\n##") {
		heading, _, _ := strings.Cut(strings.TrimLeft(section, "# "), "\n")
		if anchor == "" || anchor == strings.ReplaceAll(strings.ToLower(heading), " ", "-") {
			return section
		}
	}
	t.Fatalf("the manual has no section %s", target)
	return ""
}

// shellBlocks returns the blocks of commands in a text, without their indent.
func shellBlocks(text string) (blocks []string) {
	for _, m := range regexp.MustCompile("(?ms)^( *)```sh(\n.*?)^ *```").FindAllStringSubmatch(text, -1) {
		blocks = append(blocks, strings.ReplaceAll(m[2], "\n"+m[1], "\n"))
	}
	return blocks
}

// followChecklist runs the commands of each step, and of the sections that it links to.
func (d *deployment) followChecklist() {
	sectionLink := regexp.MustCompile(`\]\(([\w.-]*#[\w-]+)\)`)
	for _, step := range regexp.MustCompile(`\n\d+\. `).Split(manualSection(d.t, "#the-checklist"), -1)[1:] {
		text := step
		for _, m := range sectionLink.FindAllStringSubmatch(step, -1) {
			text += manualSection(d.t, m[1])
		}
		for _, block := range shellBlocks(text) {
			switch {
			case strings.Contains(block, "ID=n1"):
				for _, id := range machines {
					d.run(id, "cp ../ops/token ."+strings.Replace(block, "ID=n1", "ID="+id, 1))
				}
			case strings.Contains(block, "export "):
				d.profile += block
			case strings.Contains(block, "promtool "):
				d.startPrometheus(text, block)
			default:
				d.run("ops", block)
			}
		}
	}
	authorities := x509.NewCertPool()
	authorities.AppendCertsFromPEM([]byte(readText(d.t, d.file("ops", "ca.crt"))))
	d.client = &http.Client{Timeout: recovery, Transport: &http.Transport{TLSClientConfig: &tls.Config{RootCAs: authorities}}}
}

// startPrometheus starts Prometheus with the configuration in a section of the manual, after the
// commands of that section have checked it.
func (d *deployment) startPrometheus(section, check string) {
	_, config, _ := strings.Cut(section, "```yaml\n")
	config, _, _ = strings.Cut(config, "```")
	rules := strings.NewReplacer("for: 2m", "for: 6s", "    rules:", "    interval: 1s\n    rules:").Replace(readText(d.t, repository+"/deploy/raft-rules.yml"))
	must(d.t, os.WriteFile(d.file("ops", "prometheus.yml"), []byte(d.local.Replace(config)), 0o600))
	must(d.t, os.WriteFile(d.file("ops", "raft-rules.yml"), []byte(rules), 0o600))
	d.run("ops", check)
	cmd := exec.Command("prometheus", "--config.file=prometheus.yml", "--storage.tsdb.path=data", "--web.listen-address="+d.prometheus, "--log.level=warn")
	cmd.Dir = d.file("ops", "")
	must(d.t, d.newProcess("prometheus").Start("prometheus", cmd))
}

// count returns the number of series that a query finds, or -1 if Prometheus does not answer it.
func (d *deployment) count(query string) int {
	resp, err := http.PostForm("http://"+d.prometheus+"/api/v1/query", url.Values{"query": {query}})
	if err != nil {
		return -1
	}
	defer resp.Body.Close()
	var answer struct{ Data struct{ Result []any } }
	if resp.StatusCode != http.StatusOK || json.NewDecoder(resp.Body).Decode(&answer) != nil {
		return -1
	}
	return len(answer.Data.Result)
}

func (d *deployment) await(what string, isDone func() bool) {
	d.t.Helper()
	for end := time.Now().Add(recovery); !isDone(); time.Sleep(50 * time.Millisecond) {
		if time.Now().After(end) {
			d.t.Fatalf("timed out waiting for %s", what)
		}
	}
}

// standIns precedes each block of commands. Like the real ssh, this one drops raftctl's variables.
const standIns = `
ssh() ( cd "../$1"; shift; unset RAFTCTL_TLS RAFTCTL_TOKEN_FILE; eval "$*" )
systemctl() { curl -sS --noproxy '*' --fail-with-body "$SYSTEMD/${PWD##*/}/$1/${*: -1}"; }
install() { local args="$*"; command install ${args/-o kv*-m/-m}; }
sudo() { "${@:3}"; }
sleep() { command sleep 0.1; }
go() { :; }
useradd() { :; }
chown() { :; }
`

// command returns a command that runs on a machine.
func (d *deployment) command(ctx context.Context, machine string, env []string, args ...string) *exec.Cmd {
	cmd := exec.CommandContext(ctx, args[0], args[1:]...)
	cmd.Dir, cmd.WaitDelay = d.file(machine, ""), time.Second
	cmd.Env = append(env, "PATH="+d.file("bin", "")+":"+os.Getenv("PATH"))
	return cmd
}

func (d *deployment) shell(machine, block string) (output string, err error) {
	ctx, cancel := context.WithTimeout(d.t.Context(), 2*recovery)
	defer cancel()
	out, err := d.command(ctx, machine, []string{"SYSTEMD=" + d.systemd}, "bash", "-euc", standIns+d.profile+d.local.Replace(block)).CombinedOutput()
	return string(out), err
}

func (d *deployment) run(machine, block string) {
	d.t.Helper()
	// bash -e ignores a failure before &&.
	if out, err := d.shell(machine, strings.ReplaceAll(block, "&&\n", ";\n")); err != nil {
		d.t.Fatalf("on %s: %s\n%v\n%s", machine, block, err, out)
	}
}

// systemctl starts, stops or restarts a unit. To enable one means to start it, except for a timer.
func (d *deployment) systemctl(machine, verb, unit string) error {
	if strings.HasSuffix(unit, ".timer") {
		_, err := os.Stat(d.file(machine, "etc/systemd/system/"+unit))
		return err
	}
	if verb == "stop" || verb == "restart" {
		if err := d.servers[machine].Stop(syscall.SIGTERM, 0); err != nil || verb == "stop" {
			return err
		}
	}
	settings, err := d.readSettings(machine, "etc/systemd/system/"+unit+".service")
	if err != nil {
		return err
	}
	variables, err := d.readSettings(machine, settings["EnvironmentFile"])
	if err != nil {
		return err
	}
	var args, env []string
	for word := range strings.FieldsSeq(settings["ExecStart"]) {
		value := os.Expand(word, func(name string) string { return variables[name] })
		if strings.Contains(word, "${") {
			args = append(args, value)
		} else {
			args = append(args, strings.Fields(value)...)
		}
	}
	for name, value := range variables {
		env = append(env, name+"="+value)
	}
	if err := os.MkdirAll(d.file(machine, "var/lib/"+settings["StateDirectory"]), 0o700); err != nil {
		return err
	}
	if settings["Type"] == "oneshot" {
		if out, err := d.command(d.t.Context(), machine, env, args...).CombinedOutput(); err != nil {
			return fmt.Errorf("%w: %s", err, out)
		}
		return nil
	}
	for i := range args {
		args[i] = d.ports[machine].Replace(args[i])
	}
	return d.servers[machine].Start(machine, d.command(context.Background(), machine, env, append(args, "-stop-on-eof")...))
}

// readSettings returns the lines NAME=VALUE of a unit or an environment file.
func (d *deployment) readSettings(machine, file string) (map[string]string, error) {
	text, err := os.ReadFile(d.file(machine, file))
	settings := map[string]string{}
	for line := range strings.Lines(d.local.Replace(strings.ReplaceAll(string(text), "\\\n", ""))) {
		if name, value, ok := strings.Cut(line, "="); ok && !strings.HasPrefix(name, "#") {
			settings[name] = strings.Trim(value, "\"\n")
		}
	}
	return settings, err
}

// request returns the answer of a server by HTTPS. The code is 0 if there is none.
func (d *deployment) request(ctx context.Context, method, id, path, body string) (code int, answer string) {
	req, err := http.NewRequestWithContext(ctx, method, "https://"+d.local.Replace(net.JoinHostPort("10.0.0."+id[1:], "8000"))+path, strings.NewReader(body))
	if err != nil {
		return 0, err.Error()
	}
	resp, err := d.client.Do(req)
	if err != nil {
		return 0, err.Error()
	}
	defer resp.Body.Close()
	text, err := io.ReadAll(resp.Body)
	if err != nil {
		return 0, err.Error()
	}
	return resp.StatusCode, string(text)
}

// has reports whether a server has the write with the number i.
func (d *deployment) has(id string, i int, query string) bool {
	d.t.Helper()
	var code int
	var value string
	d.await("a read on "+id, func() bool {
		code, value = d.request(d.t.Context(), "GET", id, fmt.Sprint("/kv/", i, query), "")
		return code == http.StatusOK || code == http.StatusNotFound
	})
	return value == strconv.Itoa(i)
}

// A writer writes the keys 0, 1, 2 and so on, to each server in turn.
type writer struct {
	d      *deployment
	next   atomic.Int64 // the key being written
	streak atomic.Int64 // how many writes have succeeded in a row

	// stop ends the writes, and returns which server has acknowledged each key.
	stop func() map[int]string
}

func (d *deployment) startWriter() *writer {
	ctx, cancel := context.WithCancel(d.t.Context())
	acknowledged, done := map[int]string{}, make(chan struct{})
	w := &writer{d: d, stop: func() map[int]string {
		cancel()
		<-done
		return acknowledged
	}}
	go func() {
		defer close(done)
		pace := time.Tick(20 * time.Millisecond)
		for i := 0; ctx.Err() == nil; i++ {
			w.next.Store(int64(i))
			id := machines[i%len(machines)]
			if code, _ := d.request(ctx, "PUT", id, fmt.Sprint("/kv/", i), strconv.Itoa(i)); code == http.StatusNoContent {
				acknowledged[i] = id
				w.streak.Add(1)
			} else {
				w.streak.Store(0)
			}
			<-pace
		}
	}()
	return w
}

// awaitProgress waits until every server has acknowledged a write that began after the call.
func (w *writer) awaitProgress() {
	w.d.t.Helper()
	w.streak.Store(0)
	w.d.await("writes on all servers", func() bool { return w.streak.Load() > int64(len(machines)) })
}

package main

import (
	"errors"
	"flag"
	"fmt"
	"html"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"regexp"
	"runtime"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/raft/examples/ledger/internal/fleet"
	"github.com/hashicorp/raft/internal/health"
	"github.com/hashicorp/raft/internal/testkit/child"
	"github.com/hashicorp/raft/internal/testkit/need"
	"github.com/hashicorp/raft/raftadmin"
)

// This file follows the procedures of the fleet's page, in real time. It needs the library's internals, so
// delete it from a copy of the example.

// TestMain lets the test binary stand in for raftctl.
func TestMain(m *testing.M) {
	if filepath.Base(os.Args[0]) == "raftctl" {
		os.Exit(raftadmin.Main(os.Args[1:]))
	}
	// An idle group reports a slow disk for five minutes, so a busy machine would never be healthy.
	health.SlowWrite = time.Minute
	os.Exit(m.Run())
}

func serveOnLoopback(t *testing.T, h http.Handler) string {
	server := httptest.NewServer(h)
	t.Cleanup(server.Close)
	return server.URL
}

func send(method, url, token string) string {
	return sendOver(http.DefaultTransport, method, url, token)
}

// The program takes its addresses and its token from the flags, and ends at an interrupt.
func TestProgramServesUntilItIsInterrupted(t *testing.T) {
	need.Slow(t)
	if runtime.GOOS == "windows" {
		t.Skip("a process cannot send an interrupt on Windows")
	}
	dir, addresses := t.TempDir(), child.FreeAddrs(t, 3)
	tokenFile := filepath.Join(dir, "token")
	if err := os.WriteFile(tokenFile, []byte("\uFEFFsecret\r\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	defer func(args []string, flags *flag.FlagSet) { os.Args, flag.CommandLine = args, flags }(os.Args, flag.CommandLine)
	flag.CommandLine = flag.NewFlagSet("ledger", flag.ExitOnError)
	os.Args = []string{"ledger", "-id", "h1", "-zone", "z", "-dir", filepath.Join(dir, "data"), "-token-file", tokenFile,
		"-raft", addresses[0], "-http", addresses[1], addresses[0], addresses[2]}
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		main()
	}()

	url := "http://" + addresses[1] + "/fleet/discard/7"
	await(t, "401 ", func() string { return send("POST", url, "wrong") })
	await(t, `there is no shard "7"`, func() string { return send("POST", url, "secret") })

	// An interrupt that comes before main listens for it must not end the test binary.
	_, stop := signal.NotifyContext(t.Context(), os.Interrupt)
	defer stop()
	self, _ := os.FindProcess(os.Getpid()) // cannot fail on Unix
	await(t, "ended", func() string {
		select {
		case <-ended:
			return "ended"
		default:
			return fmt.Sprint("running; the interrupt has the error ", self.Signal(os.Interrupt))
		}
	})
}

func readProcedures(t *testing.T) string {
	page, err := os.ReadFile("internal/fleet/procedures.html")
	if err != nil {
		t.Fatal(err)
	}
	return string(page)
}

func TestPageHasTheProcedures(t *testing.T) {
	page := send("GET", startHosts(t, "a", serveOnLoopback, inMemory())[0].url+"/fleet/", "")
	for _, command := range regexp.MustCompile(`(?s)<pre>.*?</pre>`).FindAllString(readProcedures(t), -1) {
		if !strings.Contains(page, command) {
			t.Errorf("the page lacks %s", command)
		}
	}
}

// Without DIR, for instance, a command would move the files of the root directory.
func TestProceduresRefuseUnsetVariables(t *testing.T) {
	for _, use := range regexp.MustCompile(`\$\{?\w+(:\?)?`).FindAllString(readProcedures(t), -1) {
		if !strings.HasSuffix(use, ":?") {
			t.Errorf("a command uses %s even if that is unset", use)
		}
	}
}

// An operator runs the procedures' commands on a fleet, in which each account has 100 at first.
type operator struct {
	*testing.T
	hosts     []*host
	addresses map[string]string // by the ID of the host
	dir       string            // The directory has raftctl, the token and the secret.
}

var accounts = []string{"ann", "bob", "cy", "dee", "eve", "flo"}

func newOperator(t *testing.T, ids string) *operator {
	need.Tools(t, "sh", "curl", "find")
	t.Parallel()
	o, secret := &operator{T: t, addresses: map[string]string{}, dir: t.TempDir()}, strings.Repeat("5e", 32)
	for i, address := range child.FreeAddrs(t, len(ids)) {
		o.addresses[ids[i:i+1]] = address
	}
	o.hosts = startHosts(t, ids, serveOnLoopback, func(c *fleet.Config) {
		c.Seeds, c.Host.Advertise, c.Host.Secret = []string{o.addresses["a"], o.addresses["b"]}, o.addresses[c.Host.ID], secret
	})
	self, err := os.Executable()
	if err := errors.Join(err, os.WriteFile(filepath.Join(o.dir, "token"), []byte("secret\n"), 0o600),
		os.WriteFile(filepath.Join(o.dir, "secret"), []byte(secret), 0o600)); err != nil {
		t.Fatal(err)
	}
	need.Symlink(t, self, filepath.Join(o.dir, "raftctl"))
	await(t, "200 ok", func() string { return send("POST", o.hosts[0].url+"/fleet/init", "secret") })
	o.awaitPage("nothing has to move")
	for _, name := range accounts {
		await(t, "200 100", func() string { return send("POST", o.hosts[0].url+"/accounts/"+name+"?amount=100&key=in", "") })
	}
	for _, h := range o.hosts {
		for _, name := range accounts { // A read shows that the host's own copy has the payment.
			await(t, "200 100", func() string { return send("GET", h.url+"/accounts/"+name, "") })
		}
	}
	return o
}

func (o *operator) running() []*host {
	return slices.DeleteFunc(slices.Clone(o.hosts), func(h *host) bool { return h.fleet.Load() == nil })
}

func (o *operator) holders(group string) []*host {
	return slices.DeleteFunc(o.running(), func(h *host) bool { return !slices.Contains(h.fleet.Load().Host.Groups(), group) })
}

func (o *operator) awaitPage(text string) {
	o.Helper()
	await(o.T, text, func() string { return send("GET", o.running()[0].url+"/fleet/", "") })
}

// A step is a numbered step of a procedure.
type step struct{ text, command string }

// readSteps returns the steps of a procedure by their numbers.
func (o *operator) readSteps(title string) (steps []step) {
	_, section, isFound := strings.Cut(readProcedures(o.T), ">"+title+"</h3>")
	if !isFound {
		o.Fatalf("the page has no procedure %q", title)
	}
	section, _, _ = strings.Cut(section, "</ol>")
	for part := range strings.SplitSeq(section, "<li>") {
		text, block, _ := strings.Cut(part, "<pre>")
		command, _, _ := strings.Cut(block, "</pre>")
		steps = append(steps, step{strings.Join(strings.Fields(text), " "), html.UnescapeString(command)})
	}
	return steps
}

// run repeats a step's command for a host until its output and exit status contain want, and
// returns them. variables has further assignments.
func (o *operator) run(s step, h *host, want string, variables ...string) (output string) {
	o.Helper()
	switch s.command {
	case `stop "${HOST:?}"`:
		h.stop()
	case `start "${HOST:?}"`:
		h.start(o.T)
	default:
		addresses := "ADDRESSES="
		for _, h := range o.running() {
			addresses += o.addresses[h.id] + " "
		}
		await(o.T, want, func() string {
			c := exec.Command("sh", "-c", s.command+"; echo exit $?")
			c.Dir, c.Env = o.dir, append(os.Environ(), "no_proxy=*", "GORACE=atexit_sleep_ms=0", "HOST="+h.id, "DIR="+h.dir, "URL="+h.url, addresses)
			c.Env = append(append(c.Env, fmt.Sprint("BACKUP=backup", time.Now().UnixNano())), variables...)
			out, err := c.CombinedOutput()
			output = fmt.Sprint(string(out), err)
			return output
		})
	}
	return output
}

var dryRunRow = regexp.MustCompile(`LAST ENTRY\n.*? \w +(\d+) +(\d+)`)

// recoverGroup follows the procedure for a lost majority, on the hosts that each step names.
func (o *operator) recoverGroup(group string, lost []*host) {
	survivors, name := o.holders(group), "GROUP="+group
	var chosen *host
	var best string
	for _, s := range o.readSteps("A shard or the directory has no majority")[1:] {
		switch {
		case strings.HasPrefix(s.text, "Skip this step for the directory") && strings.HasPrefix(group, "directory"):
		case strings.Contains(s.text, "On each survivor,"):
			for _, h := range survivors {
				if row := dryRunRow.FindStringSubmatch(o.run(s, h, "exit 0", name)); row != nil {
					if rank := fmt.Sprintf("%20s%20s", row[1], row[2]); rank > best {
						chosen, best = h, rank
					}
				}
			}
		case strings.Contains(s.text, "On the chosen survivor,"):
			o.run(s, chosen, "exit 0", name)
		case strings.Contains(s.text, "On each other survivor,"):
			for _, h := range survivors {
				if h != chosen {
					o.run(s, h, "exit 0", name)
				}
			}
		case strings.HasPrefix(s.text, "For each lost host,"):
			for _, h := range lost {
				o.run(s, chosen, "exit 0", "LOST="+h.id)
			}
		default:
			o.Fatalf("the step does not say on which hosts it runs: %s", s.text)
		}
	}
}

// checkEachPaysOnce tries to take each account's 100 out through every host.
func (o *operator) checkEachPaysOnce() {
	for _, name := range accounts {
		paid := 0
		for _, h := range o.running() {
			await(o.T, "true", func() string {
				got := send("POST", h.url+"/accounts/"+name+"?amount=-100&key="+h.id, "")
				if got == "200 0\n" {
					paid++
				}
				return fmt.Sprint(got, got == "200 0\n" || strings.HasPrefix(got, "409 "))
			})
		}
		if paid != 1 {
			o.Errorf("%s has paid %d times", name, paid)
		}
	}
}

// Half of the hosts are lost, among them two of one shard's three.
func TestRecoveryLetsNoAccountPayTwice(t *testing.T) {
	need.Slow(t)
	o := newOperator(t, "abcdef")
	first, second := o.holders("0-of-2"), o.holders("1-of-2")
	lost := first[1:]
	for _, h := range o.hosts {
		if len(lost) < 3 && !slices.Contains(first, h) && h != second[0] {
			lost = append(lost, h)
		}
	}
	for _, h := range lost {
		h.stop()
	}
	o.awaitPage("Nothing moves without the directory")
	stricken := []string{"directory-of-2", "0-of-2"}
	if len(o.holders("1-of-2")) == 1 {
		stricken = append(stricken, "1-of-2")
	}
	for _, group := range stricken {
		o.recoverGroup(group, lost)
	}
	o.awaitPage("nothing has to move")
	o.checkEachPaysOnce()
}

// The recovery is needless, but has three survivors with a copy of the shard.
func TestProceduresRecoverAndRestoreAShardAndReplaceADirectory(t *testing.T) {
	need.Slow(t)
	o := newOperator(t, "abc")
	o.recoverGroup("0-of-2", nil)
	o.awaitPage("nothing has to move")
	replace, restore := o.readSteps("A host's data directory is lost"), o.readSteps("Restoring one shard")
	if err := os.RemoveAll(filepath.Join(o.hosts[2].dir, "shared")); err != nil {
		t.Fatal(err)
	}
	o.run(replace[1], o.hosts[2], "exit 0")
	if _, err := os.Stat(filepath.Join(o.hosts[2].dir, "shared")); err != nil {
		t.Fatal("the first step has not created the log's directory: ", err)
	}
	backup := regexp.MustCompile(`backup\d+`).FindString(o.run(replace[2], o.hosts[2], "exit 0"))
	for _, s := range slices.Concat(replace[3:5], replace[4:6]) { // The move also works a second time.
		o.run(s, o.hosts[2], "exit 0")
	}
	o.awaitPage("nothing has to move")
	o.checkEachPaysOnce()
	for _, group := range []string{"GROUP=0-of-2", "GROUP=1-of-2"} {
		o.run(restore[4], o.hosts[0], "nothing was changed yet", group, "BACKUP="+backup)
		o.run(restore[5], o.hosts[0], "exit 0", group, "BACKUP="+backup)
	}
	o.checkEachPaysOnce()
}

// raftctl checks, backs up and restores a whole fleet through the hosts' URLs.
func TestRaftctlRestoresAFleet(t *testing.T) {
	need.Slow(t)
	t.Parallel()
	hosts := startHosts(t, "abcd", serveOnLoopback, inMemory())
	everywhere := func(method, path, want string) {
		t.Helper()
		for _, h := range hosts {
			await(t, want, func() string { return send(method, h.url+path, "") })
		}
	}
	raftctl := func(args ...string) {
		t.Helper()
		for _, h := range hosts {
			args = append(args, h.url+"/raft/")
		}
		await(t, "exit 0", func() string { return fmt.Sprint("exit ", raftadmin.Main(args)) })
	}
	token, backup := filepath.Join(t.TempDir(), "token"), filepath.Join(t.TempDir(), "backup")
	if err := os.WriteFile(token, []byte("secret\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	await(t, "200 ok", func() string { return send("POST", hosts[0].url+"/fleet/init", "secret") })
	everywhere("GET", "/fleet/", "nothing has to move")
	everywhere("POST", "/accounts/ann?amount=5&key=k1", "200 5\n")
	raftctl("status")
	raftctl("backup", "-token-file", token, backup)
	everywhere("POST", "/accounts/ann?amount=1&key=k2", "200 6\n")
	raftctl("restore", "-yes", "-token-file", token, backup)
	everywhere("GET", "/accounts/ann", "200 5\n")
}

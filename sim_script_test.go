package raft

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"
)

// This file plays the scripts of testdata/scripts.

var rewrite = flag.Bool("rewrite", false, "rewrite the expected output in testdata/scripts")

// TestScripts runs the scenarios in testdata/scripts. A scenario is a list of commands. A line of
// ---- introduces the expected output of the commands before it. The commands are:
//
//	cluster 3            bootstraps and starts the voters n1, n2 and n3
//	add n4               starts a server without state; "add n4 stopped" only creates it
//	option KEY=VALUE     before cluster: trailing, prevote, monotonic, maxappend, shutdownonremove, leases, clusterid, avoid (n1,n2), unhurried
//	lead n1              elects n1 and spreads its commit index, without showing the messages
//	timeout n1           n1's election timer fires
//	beat n1              n1's heartbeat timer fires
//	tick n1              n1 handles its expired deadlines
//	wait 2s [n1]         time passes; no timer fires [except n1's, with a run every 50ms]
//	apply n1 x           a client writes x through n1
//	read n1              a client asks for a linearizable read
//	propose n2 x         a client makes one attempt of Propose on n2, which may be a follower
//	ask n2               a client calls ReadIndex on n2, which may be a follower
//	leased n1            shows the index and the remaining time of n1's read lease
//	change n1 add n4     changes the membership (also add-nonvoter, demote, remove); a final number is prevIndex
//	join n1 n4           a client calls AddServer on n1; "give-up n1 n4" lets that call time out
//	transfer n1 n2       a client asks n1 to transfer its leadership to n2
//	snapshot n1          n1 takes a snapshot
//	restore n1 a,b       n1 restores a snapshot of a and b for the whole cluster
//	cut n1 / heal        n1 is disconnected / everyone is connected
//	cut n1 n2            messages from n1 to n2 are lost
//	slow n1 n2 1s        messages from n1 to n2 take 1s
//	hold n1 n2           the disks of n1 and n2 finish no write
//	release n1 n2        their disks and FSMs continue
//	holdfsm n1           n1's FSM finishes nothing until released
//	fail n1 store enospc n1's disk fails this operation (also delete, set, create, close) with this error (also eio, ok)
//	fail n1 set crash 2  n1 crashes instead of carrying out its second such write
//	lost n2 n1           n2 notices that all connections from n1 have ended
//	crash n1 / start n1  n1 loses all state that is not on its disk / starts from its disk
//	wipe n1              n1 crashes and loses its disk, too
//	move n1 elsewhere    n1 crashes, and will restart at another address
//	list n1              from its next start, n1 has a join list with the addresses of all nodes
//	replace n1 x y       n1 crashes, and gets the log of another cluster with the same first entry
//	deliver n1 n2 MSG    sends a handmade request; see stage.deliver
//	pass n1 n2 MSG       delivers the waiting message with this text (option unhurried=on)
//	write n1             n1's disk finishes its write (option unhurried=on)
//	run [2]              runs all events that are due [or only this many]
//	beats on             shows heartbeats in the output
//	status [n1]          shows one line for each node [or only for n1]
//	members n1           shows the configuration of n1
//	disk n1              shows the contents of n1's disk
//	results              shows the results of the clients' calls
//
// With option unhurried=on, messages wait for the command pass and disk writes wait for the command
// write. All other work happens immediately, and short timeouts count as expired. TestExplore
// prints its counterexamples as such scripts.
//
// Nodes are stepped by hand on one goroutine, so the same script always gives the same
// output. After a change, run go test -run Scripts -rewrite and read the diff.
func TestScripts(t *testing.T) {
	files, err := filepath.Glob("testdata/scripts/*.txt")
	if err != nil || len(files) == 0 {
		t.Fatalf("no scripts: %v", err)
	}
	for _, file := range files {
		t.Run(strings.TrimSuffix(filepath.Base(file), ".txt"), func(t *testing.T) {
			want, err := os.ReadFile(file)
			must(t, err)
			got := play(t, string(want))
			if got == string(want) {
				return
			}
			if !*rewrite {
				t.Fatalf("the output differs from the script's expected output; got:\n%s", got)
			}
			must(t, os.WriteFile(file, []byte(got), 0o666))
		})
	}
}

// play runs a script and returns it with the actual output.
func play(t *testing.T, script string) string {
	s := newStage(t)
	var out strings.Builder
	inOutput := false
	for line := range strings.Lines(script) {
		line = strings.TrimSuffix(line, "\n")
		switch {
		case line == "":
			inOutput = false
			fmt.Fprintln(&out)
		case inOutput: // The line belongs to the old expected output, and is dropped.
		case strings.HasPrefix(line, "#"):
			fmt.Fprintln(&out, line)
		case line == "----":
			inOutput = true
			fmt.Fprintf(&out, "----\n%s", s.log.String())
			s.log.Reset()
		default:
			fmt.Fprintln(&out, line)
			s.do(strings.Fields(line))
		}
	}
	return out.String()
}

// stage is a simulated cluster that acts only on the commands of a script or a test.
type stage struct {
	*world
	log     strings.Builder
	options map[string]string
	slow    map[link]time.Duration

	// kept holds the messages that are held until the script command "pass" delivers them.
	kept map[string][]func()

	beats bool
	calls []call
	joins map[string]*joinCall
}

// call is a client's call whose result the script has not shown yet.
type call struct {
	name   string
	result func() (done bool, text string)
}

func newStage(t *testing.T) *stage {
	s := &stage{world: newWorld(t, 1), options: map[string]string{}, slow: map[link]time.Duration{}, joins: map[string]*joinCall{}}
	s.trace = func(format string, args ...any) {
		line := fmt.Sprintf(format, args...)
		if s.beats || !strings.Contains(line, "beat ") {
			s.log.WriteString(line)
		}
	}
	base := s.conf
	s.conf = func(id ServerID) *Config {
		c := base(id)
		c.TrailingLogs = s.number("trailing", 0)
		c.MaxAppendEntries = int(s.number("maxappend", 4))
		c.PreVoteDisabled = s.options["prevote"] != "on"
		c.ShutdownOnRemove = s.options["shutdownonremove"] != "off"
		// Cluster IDs are off by default, because their writes and messages would clutter the
		// output of other scripts.
		c.ClusterIDDisabled = s.options["clusterid"] != "on"
		c.LeaseReads = s.options["leases"] == "on"
		c.AvoidLeadership = slices.Contains(strings.Split(s.options["avoid"], ","), string(id))
		return c
	}
	return s
}

func (s *stage) number(key string, otherwise uint64) uint64 {
	if v, ok := s.options[key]; ok {
		n, err := strconv.ParseUint(v, 10, 64)
		must(s.t, err)
		return n
	}
	return otherwise
}

func (s *stage) node(name string) *simNode {
	n := s.nodes[ServerID(name)]
	if n == nil {
		s.t.Fatalf("no node %q", name)
	}
	return n
}

func (s *stage) do(args []string) {
	switch args[0] {
	case "option":
		k, v, _ := strings.Cut(args[1], "=")
		s.options[k] = v
		if k == "unhurried" {
			s.beUnhurried()
		}
	case "cluster":
		n, err := strconv.Atoi(args[1])
		must(s.t, err)
		var ids []ServerID
		for i := range n {
			ids = append(ids, ServerID(fmt.Sprintf("n%d", i+1)))
		}
		s.bootstrap(ids...)
		for _, id := range ids {
			s.nodes[id].disk.monotonic = s.options["monotonic"] == "on"
			must(s.t, s.nodes[id].start())
		}
	case "add":
		n := s.add(ServerID(args[1]))
		if len(args) == 2 {
			must(s.t, n.start())
		}
	case "start":
		if err := s.node(args[1]).start(); err != nil {
			fmt.Fprintf(&s.log, "%s does not start: %v\n", args[1], err)
		}
	case "crash":
		s.node(args[1]).crash()
	case "lost":
		s.node(args[1]).step(connectionsLostEvent{ServerID(args[2])})
	case "wipe":
		n := s.node(args[1])
		n.crash()
		n.disk = newSimDisk()
		n.logs, n.stable = n.disk, n.disk
	case "move":
		s.node(args[1]).crash()
		s.node(args[1]).moveTo(ServerAddress(args[2]))
	case "list":
		s.node(args[1]).hasJoinList = true
	case "replace":
		s.replace(s.node(args[1]), args[2:])
	case "lead":
		s.lead(s.node(args[1]))
	case "timeout":
		s.timeout(s.node(args[1]))
	case "beat":
		n := s.node(args[1])
		n.raft.leadership.heartbeatAt = s.now
		n.step(timeoutEvent{})
	case "tick":
		s.node(args[1]).step(timeoutEvent{})
	case "wait":
		s.wait(args[1:])
	case "pass":
		message := strings.Join(args[1:], " ")
		if len(s.kept[message]) == 0 {
			s.t.Fatalf("no message %q is under way", message)
		}
		arrive := s.kept[message][0]
		s.kept[message] = s.kept[message][1:]
		arrive()
	case "write":
		s.node(args[1]).write()
	case "run":
		s.run(args[1:])
	case "beats":
		s.beats = args[1] == "on"
	case "cut", "heal":
		s.connect(args)
	case "slow":
		s.slow[link{ServerID(args[1]), ServerID(args[2])}] = s.duration(args[3])
		s.delay = func(from, to ServerID) time.Duration { return s.slow[link{from, to}] }
	case "hold":
		for _, name := range args[1:] {
			s.node(name).holdDisk = true
		}
	case "holdfsm":
		s.node(args[1]).holdFSM = true
	case "release":
		for _, name := range args[1:] {
			s.node(name).release()
		}
	case "fail":
		s.fail(args)
	case "deliver":
		s.deliver(args[1], args[2], args[3:])
	case "status":
		s.status(args[1:])
	case "members":
		c := s.node(args[1]).raft.configs.latest()
		fmt.Fprintf(&s.log, "%s has configuration %d: %v\n", args[1], c.index, c.config.Servers)
	case "disk":
		s.disk(s.node(args[1]))
	case "results":
		s.results()
	case "leased":
		s.leased(s.node(args[1]))
	default:
		s.client(args)
	}
	if s.kept != nil {
		for _, id := range s.ids {
			s.nodes[id].holdDisk = true
			s.nodes[id].settle()
		}
	}
}

// beUnhurried switches to the mode of TestExplore, in which each message and each disk write waits
// for a command.
func (s *stage) beUnhurried() {
	s.kept = map[string][]func(){}
	s.before, s.window = unhurried, 1
	s.keep = func(from, to ServerID, text string, arrive func()) {
		message := fmt.Sprintf("%s %s %s", from, to, text)
		s.kept[message] = append(s.kept[message], arrive)
	}
}

// replace crashes a server, and swaps its disk for one from another cluster. The new log has the
// same first entry as the old log, followed by the given commands.
func (s *stage) replace(n *simNode, cmds []string) {
	founding := *n.disk.entry(1)
	n.crash()
	n.disk = newSimDisk()
	n.logs, n.stable = n.disk, n.disk
	entries := []*Log{&founding}
	for i, cmd := range cmds {
		entries = append(entries, &Log{Index: uint64(i) + 2, Term: 2, Data: []byte(cmd)})
	}
	must(s.t, n.disk.StoreLogs(entries))
	must(s.t, n.disk.SetUint64(keyCurrentTerm, 2))
}

// lead elects a node, and replaces the election's messages in the output with a one-line summary.
func (s *stage) lead(n *simNode) {
	told := s.log.String()
	// Two seconds later, no voter still considers the previous leader alive, so none refuses to
	// vote.
	s.now = s.now.Add(2 * time.Second)
	s.timeout(n)
	s.run(nil)
	s.wait([]string{"50ms", string(n.id)})
	s.log.Reset()
	st := n.raft.status()
	fmt.Fprintf(&s.log, "%s%s: %v of term %d, commit %d\n", told, n.id, st.state, st.term, st.commit)
}

func (s *stage) duration(text string) time.Duration {
	d, err := time.ParseDuration(text)
	must(s.t, err)
	return d
}

func (s *stage) wait(args []string) {
	const pace = 50 * time.Millisecond
	// The script decides which timers fire, so an overdue one is no stall.
	for _, n := range s.nodes {
		if n.raft != nil && n.raft.leadership != nil {
			n.raft.leadership.quorumCheck.stalls.Close()
		}
	}
	end := s.now.Add(s.duration(args[0]))
	for len(args) > 1 && !s.now.Add(pace).After(end) {
		s.now = s.now.Add(pace)
		s.node(args[1]).step(timeoutEvent{})
		s.run(nil)
	}
	s.now = end
}

// run runs the events that are due, without advancing the clock.
func (s *stage) run(args []string) {
	events := 1 << 20
	if len(args) > 0 {
		events, _ = strconv.Atoi(args[0])
	}
	for events > 0 && len(s.queue) > 0 && !s.queue[0].at.After(s.now) {
		s.tick()
		events--
	}
}

func (s *stage) connect(args []string) {
	switch {
	case args[0] == "heal":
		clear(s.cut)
	case len(args) == 3:
		s.cut[link{ServerID(args[1]), ServerID(args[2])}] = true
	default:
		for _, id := range s.ids {
			s.cut[link{ServerID(args[1]), id}] = true
			s.cut[link{id, ServerID(args[1])}] = true
		}
	}
}

func (s *stage) fail(args []string) {
	if args[3] == "crash" {
		s.crashAt(s.node(args[1]), args[2], args[4])
		return
	}
	err := map[string]error{"enospc": syscall.ENOSPC, "eio": syscall.EIO, "other": errors.New("broken")}[args[3]]
	s.node(args[1]).disk.fail = func(op string) error {
		if op == args[2] {
			return err
		}
		return nil
	}
}

// crashAt makes a node crash just before its count-th write of the given kind.
func (s *stage) crashAt(n *simNode, kind, count string) {
	left, err := strconv.Atoi(count)
	must(s.t, err)
	n.disk.fail = func(op string) error {
		if op == kind {
			left--
		}
		if op != kind || left > 0 {
			return nil
		}
		n.disk.fail = nil
		n.crash()
		s.tracef("%s: crashed before a write\n", n.id)
		return errors.New("crashed")
	}
}

var membershipCommands = map[string]ConfigurationChangeCommand{"add": AddVoter, "add-nonvoter": AddNonvoter, "demote": DemoteVoter, "remove": RemoveServer}

// client starts a client's call, and records the call so that the script command "results" can
// print its outcome.
func (s *stage) client(args []string) {
	n := s.node(args[1])
	name := strings.Join(args, " ")
	entry := func(f *logFuture) {
		s.calls = append(s.calls, call{name, func() (bool, string) {
			done, err := f.completed()
			return done, fmt.Sprintf("index=%d response=%v err=%v", f.log.Index, f.response, err)
		}})
	}
	plain := func(f *future) {
		s.calls = append(s.calls, call{name, func() (bool, string) {
			done, err := f.completed()
			return done, fmt.Sprintf("err=%v", err)
		}})
	}
	switch args[0] {
	case "apply":
		for _, f := range n.applyAll(args[2:]...) {
			entry(f)
		}
	case "propose":
		entry(n.propose(args[2]))
	case "ask":
		r := n.ask()
		s.calls = append(s.calls, call{name, func() (bool, string) {
			return isClosed(r.over), fmt.Sprintf("index=%d err=%v", r.index, r.err)
		}})
	case "change":
		var prev uint64
		if len(args) > 4 {
			prev, _ = strconv.ParseUint(args[4], 10, 64)
		}
		entry(n.change(membershipCommands[args[2]], ServerID(args[3]), prev))
	case "join":
		j := &joinCall{server: Server{Staging, ServerID(args[2]), addrOf(ServerID(args[2]))}, result: make(chan error, 1)}
		s.joins[args[1]+" "+args[2]] = j
		s.calls = append(s.calls, call{name, func() (bool, string) {
			select {
			case err := <-j.result:
				return true, fmt.Sprintf("err=%v", err)
			default:
				return false, ""
			}
		}})
		n.step(j)
	case "give-up":
		n.step(joinEndedEvent{s.joins[args[1]+" "+args[2]], context.DeadlineExceeded})
	case "transfer":
		plain(n.transfer(ServerID(args[2])))
	case "snapshot":
		plain(&n.snapshot().future)
	case "restore":
		data := strings.ReplaceAll(args[2], ",", "\n")
		u := &restoreCall{meta: &SnapshotMeta{Version: 1, Size: int64(len(data))}, reader: strings.NewReader(data)}
		u.future.init()
		n.step(u)
		plain(&u.future)
	case "read":
		text := ""
		n.read(func(index uint64, err error) { text = fmt.Sprintf("index=%d err=%v", index, err) })
		s.calls = append(s.calls, call{name, func() (bool, string) { return text != "", text }})
	default:
		s.t.Fatalf("unknown command %q", args[0])
	}
}

// deliver sends a handmade message, which may break the protocol's rules. Examples:
//
//	deliver n1 n2 vote term=2 last=1@1       deliver n1 n2 beat term=2 at=n3
//	deliver n1 n2 vote term=2 last=1@1 transfer    deliver n1 n2 beat term=2 promise?
//	deliver n1 n2 append term=2 prev=1@1 2@2,3@2 commit=3
//	deliver n1 n2 snapshot term=2 last=3@1 a,b
//	deliver n1 n2 stand-now
//
// With at=n3 the message comes from n3's address. With at=nobody it has neither the ID nor the
// address of a sender.
func (s *stage) deliver(from, to string, words []string) {
	get := func(key string) (text string) {
		for _, w := range words {
			if k, v, ok := strings.Cut(w, "="); ok && k == key {
				text = v
			}
		}
		return text
	}
	number := func(text string) uint64 {
		n, _ := strconv.ParseUint(text, 10, 64)
		return n
	}
	id := func(text string) entryID {
		i, term, _ := strings.Cut(text, "@")
		return entryID{number(i), number(term)}
	}
	h := RPCHeader{3, []byte(from), []byte(addrOf(ServerID(from)))}
	switch at := get("at"); at {
	case "":
	case "nobody":
		h.ID, h.Addr = nil, nil
	default:
		h.Addr = []byte(addrOf(ServerID(at)))
	}
	var cmd any
	var payload []byte
	term, last, prev := number(get("term")), id(get("last")), id(get("prev"))
	switch words[0] {
	case "vote":
		cmd = &RequestVoteRequest{RPCHeader: h, Term: term, Candidate: h.Addr, LastLogIndex: last.index, LastLogTerm: last.term,
			LeadershipTransfer: slices.Contains(words, "transfer")}
	case "prevote":
		cmd = &RequestPreVoteRequest{RPCHeader: h, Term: term, LastLogIndex: last.index, LastLogTerm: last.term}
	case "beat":
		cmd = &AppendEntriesRequest{RPCHeader: h, Term: term, Leader: h.Addr, Lease: slices.Contains(words, "promise?")}
	case "append":
		req := &AppendEntriesRequest{RPCHeader: h, Term: term, Leader: h.Addr, PrevLogEntry: prev.index, PrevLogTerm: prev.term,
			Entries: []*Log{}, LeaderCommitIndex: number(get("commit"))}
		for _, w := range words[1:] {
			if strings.Contains(w, "=") {
				continue
			}
			for e := range strings.SplitSeq(w, ",") {
				i := id(e)
				req.Entries = append(req.Entries, &Log{Index: i.index, Term: i.term, Data: []byte("by hand " + e)})
			}
		}
		cmd = req
	case "snapshot":
		payload = []byte(strings.ReplaceAll(words[len(words)-1], ",", "\n"))
		cmd = &InstallSnapshotRequest{RPCHeader: h, SnapshotVersion: 1, Term: term, Leader: h.Addr, LastLogIndex: last.index,
			LastLogTerm: last.term, Configuration: EncodeConfiguration(s.node(to).raft.configs.latest().config),
			ConfigurationIndex: 1, Size: int64(len(payload))}
	case "stand-now":
		cmd = &TimeoutNowRequest{RPCHeader: h}
	}
	s.send(ServerID(from), ServerID(to), cmd, payload, func(any, error) {})
}

func (s *stage) leased(n *simNode) {
	index, ok := n.raft.leasedIndex(n.clock)
	if !ok {
		fmt.Fprintf(&s.log, "%s has no lease\n", n.id)
		return
	}
	fmt.Fprintf(&s.log, "%s reads at %d for %v\n", n.id, index, n.raft.status().readLease.Sub(n.clock()))
}

// results prints the outcome of each call, and forgets the calls that have completed.
func (s *stage) results() {
	s.calls = slices.DeleteFunc(s.calls, func(c call) bool {
		done, text := c.result()
		if !done {
			text = "pending"
		}
		fmt.Fprintf(&s.log, "%s: %s\n", c.name, text)
		return done
	})
}

func (s *stage) status(only []string) {
	for _, id := range s.ids {
		if len(only) > 0 && only[0] != string(id) {
			continue
		}
		n := s.nodes[id]
		if n.raft == nil {
			fmt.Fprintf(&s.log, "%s down\n", id)
			continue
		}
		st := n.raft.status()
		fmt.Fprintf(&s.log, "%s %-9v term=%d last=%v durable=%d commit=%d applied=%v\n",
			id, st.state, st.term, st.last, st.durable, st.commit, n.fsm.cmds)
	}
}

func (s *stage) disk(n *simNode) {
	hard, err := loadHardState(n.disk)
	must(s.t, err)
	fmt.Fprintf(&s.log, "%s has term=%d", n.id, hard.term)
	if hard.vote != (serverRef{}) {
		fmt.Fprintf(&s.log, " vote=%s", hard.vote.id)
	}
	if d, err := loadPromise(n.disk); d > 0 {
		must(s.t, err)
		fmt.Fprintf(&s.log, " promise=%v", d)
	}
	if k := len(n.disk.snaps); k > 0 {
		m := n.disk.snaps[k-1].meta
		fmt.Fprintf(&s.log, " snapshot=%v", entryID{m.Index, m.Term})
	}
	fmt.Fprintf(&s.log, " log=%s\n", entriesString(slices.DeleteFunc(slices.Clone(n.disk.entries), func(e *Log) bool { return e == nil })))
}

// perform carries out script commands, and after each one runs the events that are due.
func (s *stage) perform(lines ...string) *stage {
	for _, line := range lines {
		s.do(strings.Fields(line))
		s.run(nil)
	}
	return s
}

// expect fails unless the output of the script commands contains the text.
func (s *stage) expect(text string, lines ...string) {
	s.t.Helper()
	s.log.Reset()
	if got := s.perform(lines...).log.String(); !strings.Contains(got, text) {
		s.t.Errorf("the output of %q lacks %q:\n%s", lines, text, got)
	}
}

// answerOf hands a server a request, and returns its answer as a script would show it.
func (s *stage) answerOf(name string, cmd any) string {
	answers := make(chan RPCResponse, 1)
	s.node(name).step(RPC{Command: cmd, RespChan: answers})
	return s.awaitAnswer(cmd, answers)
}

func (s *stage) awaitAnswer(cmd any, answers chan RPCResponse) string {
	if s.run(nil); len(answers) == 0 {
		return "no answer"
	}
	a := <-answers
	return answerText(cmd, a.Response, a.Error)
}

func headerFrom(id ServerID) RPCHeader { return RPCHeader{3, []byte(id), []byte(addrOf(id))} }

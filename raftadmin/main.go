package raftadmin

import (
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/hashicorp/raft"
)

// statusTimeout is how long servers have to report their status. It lets raftctl status finish within 2 s.
const statusTimeout = 1500 * time.Millisecond

// statusPatience is how long raftctl status waits for all URLs, if one of them has answered.
const statusPatience = statusTimeout + 300*time.Millisecond

// Main runs raftctl with the arguments that follow the program's name and returns the exit status, which is 2 if
// the command fails or writes don't work. A service calls Main(os.Args[2:]) to offer raftctl as a subcommand.
func Main(args []string) (exit int) {
	c := &command{out: os.Stdout, errors: os.Stderr}
	return c.run(args)
}

// command is one invocation of raftctl.
type command struct {
	out, errors io.Writer
}

// subcommand is an action that raftctl's first argument selects.
type subcommand struct {
	name  string
	usage string // synopsis of the arguments
	about string
	run   func(c *command, name string, args []string) (exit int, err error)
}

func subcommands() []subcommand {
	return []subcommand{
		{"status", "[-json] [-restart ID] ADDR...", "report the health of the cluster and what to do", (*command).status},
		{"add", "ID NEW-ADDR ADDR...", "add the server ID at NEW-ADDR; it becomes a voter when it has caught up", (*command).change},
		{"remove", "[-yes] ID ADDR...", "remove the server ID from the cluster, or with -yes the host ID from all groups", (*command).change},
		{"transfer", "[ID] ADDR", "transfer leadership to the server ID, or to one that the leader chooses", (*command).change},
		{"drain", "[-undo] ID ADDR...", "move all leaderships away from the host ID, and keep them away until it restarts", (*command).drain},
		{"backup", "DIR URL...", "back up all groups of the hosts into a new directory", (*command).backup},
		{"restore", "[-yes] DIR URL...", "replace the state of the hosts' groups with such a backup", (*command).restore},
		{"inspect", "[-log] PATH...", "describe and verify a server's directory, a copy of it, or a backup", (*command).inspect},
		{"recover", "[-yes] [-id ID] DIR...", "after losing the majority for good, continue with the most complete directory", (*command).recover},
	}
}

func (c *command) run(args []string) int {
	for _, s := range subcommands() {
		if len(args) == 0 || args[0] != s.name {
			continue
		}
		exit, err := s.run(c, s.name, args[1:])
		if errors.Is(err, flag.ErrHelp) {
			return 0
		}
		if err != nil {
			fmt.Fprintf(c.errors, "raftctl %s: %v\n", s.name, err)
			return 2
		}
		return exit
	}
	fmt.Fprintln(c.errors, "usage:")
	for _, s := range subcommands() {
		fmt.Fprintf(c.errors, "  raftctl %s %s\n        %s\n", s.name, s.usage, s.about)
	}
	fmt.Fprintln(c.errors, "ADDR is the Raft address of any member, or the URL of its raftadmin.Handler.")
	fmt.Fprintln(c.errors, "On hosts a command covers all groups, or one with -group NAME. raftctl COMMAND -h lists all flags.")
	if len(args) == 1 && (args[0] == "help" || args[0] == "-h" || args[0] == "-help" || args[0] == "--help") {
		return 0
	}
	return 2
}

// flagsOf returns an empty flag set for a subcommand.
func (c *command) flagsOf(name string) *flag.FlagSet {
	f := flag.NewFlagSet("raftctl "+name, flag.ContinueOnError)
	f.SetOutput(c.errors)
	return f
}

// parse parses the flags. It rejects a flag after an argument, which package flag would take for an argument.
func parse(f *flag.FlagSet, args []string) error {
	if err := f.Parse(args); err != nil {
		return err
	}
	if i := slices.IndexFunc(f.Args(), func(a string) bool { return strings.HasPrefix(a, "-") }); i >= 0 {
		return fmt.Errorf("flags come first: put %s before %s", f.Arg(i), f.Arg(0))
	}
	return nil
}

func (c *command) status(name string, args []string) (exit int, err error) {
	var restart string
	f := c.flagsOf(name)
	opts := clientFlags(f)
	asJSON := f.Bool("json", false, "print the report as JSON")
	f.StringVar(&restart, "restart", "", "print nothing but whether the server `ID` may be restarted now; exit with 0 if so, else with 1")
	if err := parse(f, args); err != nil {
		return 2, err
	}
	if f.NArg() == 0 {
		return 2, errors.New("which cluster? name the Raft address, host:port, of one of its servers")
	}
	client, err := newClient(opts, f.Args())
	if err != nil {
		return 2, err
	}
	defer client.close()
	r, err := statusOf(client, opts)
	if err != nil {
		return 2, err
	}
	switch {
	case restart != "":
		if err := r.mayRestart(raft.ServerID(restart)); err != nil {
			fmt.Fprintln(c.out, err)
			return 1, nil
		}
		return 0, nil
	case *asJSON:
		e := json.NewEncoder(c.out)
		e.SetIndent("", "  ")
		return r.ExitStatus(), e.Encode(r)
	default:
		return r.ExitStatus(), r.Write(c.out)
	}
}

// verdict is the report on a cluster, or that on hosts.
type verdict interface {
	ExitStatus() int
	Write(io.Writer) error
	mayRestart(raft.ServerID) error
}

func statusOf(client client, opts *options) (verdict, error) {
	r, err := client.report(statusPatience)
	if !errors.Is(err, errHosts) {
		return &r, err
	}
	if err := opts.checkAllGroups(); err != nil {
		return nil, err
	}
	return client.hosts()
}

package raftadmin

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"strings"
	"text/tabwriter"
	"time"

	"github.com/hashicorp/raft"
)

// inspect runs raftctl inspect, which verifies and describes servers' directories and backups. The exit status
// is 1 if any path is damaged and 2 if any can't be read in full.
func (c *command) inspect(name string, args []string) (exit int, err error) {
	f := c.flagsOf(name)
	var opts options
	opts.addGroupFlag(f)
	entries := f.Bool("log", false, "print the entries of the log, too")
	if err := parse(f, args); err != nil {
		return 2, err
	}
	if f.NArg() == 0 {
		return 2, errors.New("PATH is missing: name a server's data directory, a copy of that directory, or a backup")
	}
	for i, path := range f.Args() {
		if i > 0 {
			fmt.Fprintln(c.out)
		}
		isWhole, err := c.inspectOne(path, &opts, *entries)
		if err == errNotChecked {
			exit = 2
		} else if err != nil {
			fmt.Fprintf(c.errors, "raftctl %s: %s\n", name, indented(err))
			exit = 2
		} else if !isWhole {
			exit = max(exit, 1)
		}
	}
	return exit, nil
}

// errNotChecked means that inspectOne could not check all files. inspectOne has already printed which parts are
// affected.
var errNotChecked = errors.New("not checked in full")

// inspectOne verifies and describes one backup, or the files of one server or host. If entries is set it also
// prints the log.
func (c *command) inspectOne(path string, opts *options, entries bool) (isWhole bool, err error) {
	if isArchive(path) {
		return c.inspectArchive(path), nil
	}
	if opts.group == "" && !entries && isHostDir(path) {
		if err := opts.checkAllGroups(); err != nil {
			return false, err
		}
		return c.inspectHost(path)
	}
	l, err := verify(path, opts.group)
	if err != nil {
		return false, err
	}
	err = l.write(c.out, path)
	if err == nil && entries && l.checked > 0 {
		err = l.writeLog(c.out)
	}
	if err == nil && !l.isDamaged() && !l.isChecked() {
		err = errNotChecked
	}
	return !l.isDamaged(), err
}

// write prints the result of inspecting a server's files: any damage, and its term, members, log and snapshots.
func (l *inspection) write(w io.Writer, path string) error {
	var b strings.Builder
	switch {
	case l.isDamaged():
		fmt.Fprintf(&b, "%s IS DAMAGED.\n", path)
	case !l.isChecked():
		fmt.Fprintf(&b, "%s was not checked in full. The parts that raftctl can read show no fault.\n", path)
	default:
		fmt.Fprintf(&b, "%s is whole.\n", path)
	}
	for _, p := range l.problems {
		fmt.Fprintf(&b, "- %s\n", p)
	}
	for _, part := range l.unchecked {
		fmt.Fprintf(&b, "- not checked: %s\n", part)
	}
	t := tabwriter.NewWriter(&b, 0, 0, 2, ' ', 0)
	line := func(name, format string, args ...any) { fmt.Fprintln(t, cells(name, fmt.Sprintf(format, args...))) }
	if (l.isOpen || l.checked > 0) && !l.keepsValuesElsewhere() {
		line("server", "%s", cmp.Or(string(l.id), "the files do not record the server's ID"))
		line("cluster", "%s", l.describeCluster())
		line("term", "%d, %s", l.term, l.describeVote())
	}
	if l.requiredVersion > 0 {
		line("version", "%d or later is required to start on these files", l.requiredVersion)
	}
	for i, s := range l.plan.Configuration.Servers {
		line([]string{"members", ""}[min(i, 1)], "%s  %s  %v", s.ID, s.Address, s.Suffrage)
	}
	switch {
	case !l.isOpen && l.checked == 0:
	case l.last == 0:
		line("log", "empty, in %s", l.log)
	default:
		line("log", "entries %d to %d, of terms %d to %d%s, in %s", l.first, l.last, l.terms[0], l.terms[1], writtenAt(l.written), l.log)
	}
	for i, s := range l.whole {
		line([]string{"snapshots", ""}[min(i, 1)], "up to entry %d, of term %d, %d bytes: %s", s.Index, s.Term, s.Size, s.ID)
	}
	if l.isDamaged() && l.isChecked() && l.stored != (stored{}) {
		line("salvage", "the directory %s", l.describeSalvage())
		line("note", "keep these files until another server is known to have the data; if no server has it, run raftctl recover on all directories")
	}
	for _, n := range l.notes {
		line("note", "%s", n)
	}
	t.Flush() // writing to a strings.Builder can't fail
	_, err := io.WriteString(w, b.String())
	return err
}

func writtenAt(t time.Time) string {
	if t.IsZero() {
		return ""
	}
	return ", the last one written at " + t.UTC().Format(time.DateTime) + " UTC"
}

// describeCluster returns the cluster's ID as text. If a recovery on this server has created the ID, the text also names
// the recovery's term and the former ID.
func (l *inspection) describeCluster() string {
	p := &l.plan
	switch {
	case p.Cluster == 0:
		return "the files do not record the cluster's ID"
	case p.RecoveryTerm == 0:
		return p.Cluster.String()
	case p.FormerCluster == 0:
		return fmt.Sprintf("%v, since the recovery in term %d", p.Cluster, p.RecoveryTerm)
	default:
		return fmt.Sprintf("%v, since the recovery in term %d; before that %v", p.Cluster, p.RecoveryTerm, p.FormerCluster)
	}
}

func (l *inspection) describeVote() string {
	if l.vote == "" {
		return "no vote in this term"
	}
	for _, s := range l.plan.Configuration.Servers {
		if string(s.Address) == l.vote {
			return "vote for " + string(s.ID)
		}
	}
	return "vote for " + l.vote
}

// maxPrinted is the number of bytes printed of each entry's data.
const maxPrinted = 60

// writeLog prints one line for each entry of the log.
func (l *inspection) writeLog(w io.Writer) error {
	store, err := l.readRemains()
	if err != nil {
		return err
	}
	defer store.Close()
	for i := l.first; i <= l.checked && i > 0; i++ {
		if i == l.skipped.first {
			i = l.skipped.last + 1
		}
		var e raft.Log
		if err := store.GetLog(i, &e); err != nil {
			fmt.Fprintf(w, "%d\t%v\n", i, err)
			continue
		}
		data := e.Data[:min(len(e.Data), maxPrinted)]
		if _, err := fmt.Fprintf(w, "%d\tterm %d\t%v\t%d bytes\t%q\n", i, e.Term, e.Type, len(e.Data), data); err != nil {
			return err
		}
	}
	return nil
}

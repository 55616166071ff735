// Seams is a differential test of the interfaces between a Raft library and the parts that a
// service supplies: its stores, FSM, transport and observers. Such parts often rely on behaviour
// that is not documented, for example that the library calls a transport's Consumer only once.
//
// The program runs services with custom parts through the same test scenarios, called histories,
// with hashicorp/raft v1.7.3 and with this library, in virtual time. Each such behaviour is called
// a fact, and is checked against a record of the library's calls. The program prints a table of the
// facts that hold with each library.
//
//	go run .                   # all histories; takes about a minute
//	go run . -run 'snapshot'   # the histories whose name matches
//
// To see each call of one history with hashicorp/raft:
//
//	go run -modfile ../upstream-1.7.3.mod ./histories -timeline -run 'a server joins by the log'
//
// A fact is a line in histories/facts.go, or in relations.go if it concerns the getters. Run a new
// one twenty times with hashicorp/raft: if it ever fails there, no service can rely on it. If this
// library differs on purpose, explain that in the manual, as explained.go describes. The FSM takes
// no time, and no history uses RestoreCommittedLogs, a DurableFSM or the groups of a host.
package main

import (
	"context"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"regexp"
	"slices"
	"strings"
	"syscall"

	"github.com/hashicorp/raft/testing/suites/internal/suite"
)

func main() {
	only := flag.String("run", "", "go through the histories whose name matches this regular expression")
	flag.Parse()
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	rows, err := compare(ctx, *only, false)
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
	fmt.Println("| part | fact | hashicorp/raft v1.7.3 | this library | |\n| --- | --- | --- | --- | --- |")
	bad := false
	for _, r := range rows {
		fmt.Println(r)
		bad = bad || r.bad()
	}
	if bad {
		os.Exit(1)
	}
}

// compare runs the histories with both libraries, and returns a table row for each expected
// behaviour that was checked at least once.
func compare(ctx context.Context, only string, race bool) ([]*row, error) {
	pattern, err := regexp.Compile(only)
	if err != nil {
		return nil, err
	}
	explained, err := explanations()
	if err != nil {
		return nil, err
	}
	dir, err := os.MkdirTemp("", "seams")
	if err != nil {
		return nil, err
	}
	defer os.RemoveAll(dir)
	var rows []*row
	for column, library := range []string{suite.Theirs, suite.Ours} {
		p, err := suite.Build(ctx, dir, "histories", library, race && library == suite.Ours)
		if err != nil {
			return nil, err
		}
		var histories []string
		if err := p.List(ctx, &histories); err != nil {
			return nil, err
		}
		histories = slices.DeleteFunc(histories, func(h string) bool { return !pattern.MatchString(h) })
		results, err := p.Run(ctx, histories, 2)
		if err != nil {
			return nil, err
		}
		for i, result := range results {
			for _, f := range findings(histories[i], result) {
				r := &row{part: f.Part, fact: f.Fact, explained: explained[[2]string{f.Part, f.Fact}]}
				if at := slices.IndexFunc(rows, r.same); at >= 0 {
					r = rows[at]
				} else {
					rows = append(rows, r)
				}
				if !f.Holds {
					r.broken[column] = append(r.broken[column], breach{histories[i], f.Example})
				}
			}
		}
	}
	slices.SortStableFunc(rows, func(a, b *row) int { return strings.Compare(a.part, b.part) })
	return rows, nil
}

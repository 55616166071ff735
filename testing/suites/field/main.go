// Field runs the tests of public modules that use hashicorp/raft, as their authors wrote them,
// once with hashicorp/raft v1.7.3 and once with this library. It prints a table, and fails if
// a test has a different result with this library.
//
//	go run .                                # all modules: takes up to an hour
//	go run . -module vault -test Snapshot   # only the matching modules and tests
//
// modules.go lists the modules. They come from the module cache or its proxy, and are not part
// of this repository. Each must have an open-source licence. Their copies take MakeCluster and its
// mocks from testing/rafttest, and are otherwise unchanged. Some of their tests fail on an
// overloaded machine, and one of Vault's fails as root, with both libraries.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"path/filepath"
	"regexp"
	"syscall"
)

func main() {
	moduleName := flag.String("module", "", "only modules whose path matches this regular expression")
	testName := flag.String("test", "", "only tests whose name matches this regular expression")
	flag.Parse()
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	if err := compareAll(ctx, *moduleName, *testName); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

// compareAll prints the table of results, adding a row as each module finishes. The returned error
// contains the output of every test whose result differs between the two libraries. If a module
// could not be tested, the error also says why.
func compareAll(ctx context.Context, moduleName, testName string) error {
	match, err := regexp.Compile(moduleName)
	if err != nil {
		return err
	}
	chosen, err := regexp.Compile(testName)
	if err != nil {
		return err
	}
	root, err := filepath.Abs("../../..")
	if err != nil {
		return err
	}
	fmt.Print(tableHead)
	var failures []error
	for _, m := range modules {
		if !match.MatchString(m.path) {
			continue
		}
		theirs, ours, err := judgeBoth(ctx, m, root, chosen)
		switch {
		case ctx.Err() != nil:
			return ctx.Err()
		case errors.Is(err, errNotServed):
			fmt.Println(emptyRow(m, errNotServed.Error()))
		case err != nil:
			fmt.Println(emptyRow(m, "not judged, see below"))
			failures = append(failures, fmt.Errorf("\n%s %w", m.path, err))
		default:
			fmt.Println(row(m, theirs, ours))
			for _, r := range differing(theirs, ours) {
				failures = append(failures, fmt.Errorf("\n%s %s with this library:\n%s", r.test, r.outcome, tail(r.output)))
			}
		}
	}
	return errors.Join(failures...)
}

func judgeBoth(ctx context.Context, m module, root string, chosen *regexp.Regexp) (theirs, ours []result, err error) {
	if theirs, err = judge(ctx, m, hashicorpRaft, chosen); err != nil {
		return nil, nil, fmt.Errorf("with hashicorp/raft: %w", err)
	}
	if ours, err = judge(ctx, m, thisLibrary(root), chosen); err != nil {
		return nil, nil, fmt.Errorf("with this library: %w", err)
	}
	return theirs, ours, nil
}

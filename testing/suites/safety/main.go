// Safety is a differential test. It puts this checkout, hashicorp/raft v1.7.3 and this library's
// last release through the same faults, and reports where one of them breaks a guarantee or serves
// its clients worse than another. It has two kinds of test cases:
//
//   - A written history is a sequence of things that operators and clients ordinarily do to a
//     cluster, written in Go.
//   - A generated history is such a sequence in a small language, whose words name properties of
//     the cluster, acts of an operator, faults and crashes (see package words). To play one is to
//     run it on a cluster in virtual time. The search generates and plays many, and shortens those
//     that fail.
//
// This program is the driver: it builds the program in scenarios with each library, runs it, and
// compares the results. known.txt lists the histories in that language which every test run plays:
// everyday routines, and those that have found a bug.
//
//	go run .                                 # the table of the written histories
//	go run . search -for 10m                 # generated histories
//	go run . play '3 old full:F:30 kill:L'   # one history
//	go run . words                           # the words of histories
//	go run . known                           # known.txt on the commits that had its faults
//
// One run that breaks a promise of words/score.go is a finding. So is a cost, such as an outage,
// that clearly exceeds another library's in all rounds. Fix the library, and add the shortened
// history to known.txt. If the difference is on purpose, give the reason in purpose.go; a broken
// promise that stays goes into known_faults.go. Keep each pattern narrow.
//
// The search has these limits:
//
//   - A seed fixes the histories, but not the scheduler. A rare finding needs play -rounds 100.
//     After a change, aim -steps 3 -match at its words.
//   - Logs are in memory, except on hosts, which run one group and have no disk faults or
//     recoveries. Virtual time shows no cost in CPU.
//   - An excused finding can hide another, and so can a fault of the older library in an upgrade. A
//     cost that arises only in some runs is not reported.
//   - The service's snapshots carry their own index, so one under a wrong index does no harm.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"os/signal"
	"regexp"
	"runtime"
	"strings"
	"syscall"

	"github.com/hashicorp/raft/testing/suites/internal/program"
	"github.com/hashicorp/raft/testing/suites/safety/words"
)

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	if err := run(ctx, os.Args[1:]); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

func run(ctx context.Context, args []string) error {
	command := "tables"
	if len(args) > 0 && !strings.HasPrefix(args[0], "-") {
		command, args = args[0], args[1:]
	}
	dir, err := os.MkdirTemp("", "safety")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	switch flags := flag.NewFlagSet(command, flag.ContinueOnError); command {
	case "tables":
		only := flags.String("run", "", "run the written histories whose ID matches this regular expression")
		rounds := flags.Int("rounds", 3, "how often each history runs with each library")
		parallel := flags.Int("parallel", 6, "how many histories run at a time")
		if err := flags.Parse(args); err != nil {
			return err
		}
		return compare(ctx, dir, *only, *rounds, *parallel)
	case "search":
		return searchCommand(ctx, dir, flags, args)
	case "play":
		return playCommand(ctx, dir, flags, args)
	case "known":
		return checkKnown(ctx, dir)
	case "words":
		for _, w := range words.Vocabulary {
			fmt.Printf("%-28s %s\n", w.Form(), w.Meaning)
		}
		return nil
	default:
		return fmt.Errorf("%q is no command: use tables, search, play, words or known", command)
	}
}

// libraryFlags defines the flags that select the libraries.
func libraryFlags(flags *flag.FlagSet) (subject, release *string) {
	return flags.String("commit", "", "judge this commit, and not the checkout"),
		flags.String("release", program.LastRelease, "the commit to compare with")
}

func searchCommand(ctx context.Context, dir string, flags *flag.FlagSet, args []string) error {
	subject, release := libraryFlags(flags)
	steps := flags.Int("steps", 0, "the steps of each history; 0 mixes pairs with longer histories")
	seed := flags.Uint64("seed", rand.Uint64N(1e9), "draws the order, the traits and the durations")
	limit := flags.Duration("for", 0, "begin no history after this time; 0 for no limit")
	match := flags.String("match", "", "play only the histories that match this regular expression")
	strict := flags.Bool("strict", false, "fail for remarks too, as with -steps 1")
	parallel := flags.Int("parallel", 2*runtime.NumCPU(), "how many histories run at a time")
	if err := flags.Parse(args); err != nil {
		return err
	}
	pattern, err := regexp.Compile(*match)
	if err != nil {
		return fmt.Errorf("-match: %w", err)
	}
	if *steps < 0 || *steps > 12 || *parallel < 1 || flags.NArg() > 0 {
		return errors.New("search takes only flags, with -steps from 0 to 12 and -parallel at least 1")
	}
	r, err := newReferee(ctx, dir, *subject, *release)
	if err != nil {
		return err
	}
	fmt.Println("seed", *seed)
	s := &search{referee: r, report: func(f finding) { fmt.Println(f) }, isLenient: *steps != 1 && !*strict}
	err = s.run(selected(ctx, *steps, *seed, pattern, *limit), *parallel)
	fmt.Println(s.summary())
	return err
}

// playCommand fails if the referee finds something in one of the histories.
func playCommand(ctx context.Context, dir string, flags *flag.FlagSet, args []string) error {
	subject, release := libraryFlags(flags)
	rounds := flags.Int("rounds", 3, "how often each history runs with each library")
	logOf := flags.String("log", "", "print the logs of this library: ours, release or theirs")
	if err := flags.Parse(args); err != nil {
		return err
	}
	var histories []words.History
	for _, line := range flags.Args() {
		h, err := words.Parse(line)
		if err != nil {
			return err
		}
		histories = append(histories, h)
	}
	if len(histories) == 0 || *rounds < 1 {
		return errors.New("play needs a history in quotes, such as '3 old kill:L', and at least one round")
	}
	r, err := newReferee(ctx, dir, *subject, *release)
	if err != nil {
		return err
	}
	if err := r.showLog(*logOf); err != nil {
		return err
	}
	var errs []error
	for _, h := range histories {
		t := r.newTrial(h)
		t.print(*rounds)
		if f, ok := t.judge(); ok {
			errs = append(errs, errors.New(f.String()))
		}
		errs = append(errs, t.err)
	}
	return errors.Join(errs...)
}

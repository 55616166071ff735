package main

import (
	"cmp"
	"context"
	"fmt"
	"os"

	"github.com/hashicorp/raft/testing/suites/internal/suite"
	"github.com/hashicorp/raft/testing/suites/safety/words"
)

// These are the parts that libraries play in a comparison.
const (
	ours    = "ours"
	release = "release"
	theirs  = "theirs" // hashicorp/raft
)

// A library plays lines of words with one Raft library.
type library struct {
	name     string
	play     func(words.History) (words.Score, error)
	showsLog bool
}

// buildLibrary compiles the player with one of the libraries of package suite.
func buildLibrary(ctx context.Context, dir, name, source string) (*library, error) {
	p, err := suite.Build(ctx, dir, "scenarios", source, false)
	l := &library{name: name}
	l.play = func(h words.History) (words.Score, error) {
		r, err := p.RunOne(ctx, h.String(), fmt.Sprint("-log=", l.showsLog))
		if r.TimedOut && ctx.Err() == nil { // a busy machine may have starved the process
			r, err = p.RunOne(ctx, h.String(), fmt.Sprint("-log=", l.showsLog))
		}
		if l.showsLog {
			fmt.Fprint(os.Stdout, r.Stderr)
		}
		return scoreOf(r), cmp.Or(ctx.Err(), err)
	}
	return l, err
}

// scoreOf returns the score that a process has printed, or else one that says how the process died.
func scoreOf(r suite.Result) (s words.Score) {
	if r.Decode(&s) != nil {
		v := judge(r)
		s.Broken = map[words.Symptom]string{words.Dies: cmp.Or(v.Detail, string(v.Kind))}
	}
	return s
}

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

// olderParts maps the traits of upgrades to the parts of the libraries that they name.
var olderParts = map[string]string{words.Hashicorp: theirs, words.Release: release}

// buildLibrary compiles the player for one part. The sources are libraries of package suite, by
// their parts. The player also gets the libraries from which its own may be an upgrade.
func buildLibrary(ctx context.Context, dir, name string, sources map[string]string) (*library, error) {
	older := map[string]string{}
	for trait, part := range olderParts {
		if source, ok := sources[part]; ok && name != theirs && source != sources[name] {
			older[trait] = source
		}
	}
	p, err := suite.BuildWithOlder(ctx, dir, sources[name], older)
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

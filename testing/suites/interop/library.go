package main

import (
	"context"
	"os"
	"path/filepath"
	"strings"

	"github.com/hashicorp/raft/testing/suites/internal/program"
)

// library is one implementation: this library, an earlier release or hashicorp/raft, and the node built with it.
type library struct {
	name   string
	binary string
}

// A library's name is ours for this repository's code. It begins with peerPrefix for
// hashicorp/raft, and with releasePrefix for an earlier release of this library.
const (
	ours       = "ours"
	peerPrefix = "upstream-"
)

// peer reports whether the library is a release of hashicorp/raft.
func (l library) peer() bool { return strings.HasPrefix(l.name, peerPrefix) }

// build builds the node of each named library into dir. If race is true, the nodes of this repository's present library
// get the race detector.
func build(ctx context.Context, peers, dir string, names []string, race bool) (map[string]library, error) {
	libs := map[string]library{}
	for _, name := range names {
		if _, done := libs[name]; done {
			continue
		}
		source, flags, err := sourceOf(ctx, peers, dir, name)
		if err != nil {
			return nil, err
		}
		binary, err := program.Build(ctx, source, filepath.Join(dir, "node-"+name), race && strings.HasPrefix(name, ours), flags...)
		if err != nil {
			return nil, err
		}
		libs[name] = library{name: name, binary: binary}
	}
	return libs, nil
}

// sourceOf returns the directory of a library's node, and the flags of go build that select the library. A release of
// hashicorp/raft without a directory of its own uses peers/upstream. Files that the flags name are written below dir.
func sourceOf(ctx context.Context, peers, dir, name string) (source string, flags []string, err error) {
	if commit, isRelease := strings.CutPrefix(name, releasePrefix); isRelease {
		flags, err := releaseFlags(ctx, peers, commit, filepath.Join(dir, "build-"+name))
		return filepath.Join(peers, ours), flags, err
	}
	source = filepath.Join(peers, name)
	if !(library{name: name}).peer() {
		return source, nil, nil
	}
	if _, err := os.Stat(source); err != nil {
		source = filepath.Join(peers, "upstream")
	}
	modFile, err := program.ModFile(name)
	return source, []string{modFile}, err
}

package main

import (
	"context"
	"os"
	"path/filepath"
	"strings"

	"github.com/hashicorp/raft/testing/suites/internal/program"
)

// library is a Raft implementation and the node program that is built from it. The implementation
// is this repository's current code, a commit from its history, or hashicorp/raft.
type library struct {
	name   string
	binary string
}

// These constants are used in the names of libraries. This repository's current code is named
// "ours". The name of a hashicorp/raft release begins with peerPrefix. The name of a
// commit of this library begins with releasePrefix.
const (
	ours       = "ours"
	peerPrefix = "upstream-"
)

// peer reports whether the library is a release of hashicorp/raft.
func (l library) peer() bool { return strings.HasPrefix(l.name, peerPrefix) }

// build compiles the node program once for each named library, and writes the binaries to dir. If
// race is true, the nodes that use this repository's current code are built with the race detector.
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
		binary, err := program.Build(ctx, source, filepath.Join(dir, "node-"+name), race && name == ours, flags...)
		if err != nil {
			return nil, err
		}
		libs[name] = library{name: name, binary: binary}
	}
	return libs, nil
}

// sourceOf returns the source directory of a library's node program, and the go build flags that
// select the library. A release of hashicorp/raft without a directory of its own uses
// peers/upstream. Any files that the flags refer to are written below dir.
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

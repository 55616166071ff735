package main

import (
	"context"
	"path/filepath"
	"strings"

	"github.com/hashicorp/raft/testing/internal/child/program"
)

// library is one implementation: a directory of peers/ or an earlier release, and the node built with it.
type library struct {
	name   string
	binary string
}

// The names of libraries: the repository's own is ours, those of others begin with
// peerPrefix, and those of its earlier releases with releasePrefix.
const (
	ours       = "ours"
	peerPrefix = "upstream-"
)

// peer reports whether this is another library than the repository's own.
func (l library) peer() bool { return strings.HasPrefix(l.name, peerPrefix) }

// build builds the node of peers/NAME, or of the release NAME, for each name that occurs into dir. With race
// those of this repository's library get the race detector.
func build(ctx context.Context, peers, dir string, names []string, race bool) (map[string]library, error) {
	libs := map[string]library{}
	for _, name := range names {
		if _, done := libs[name]; done {
			continue
		}
		module := filepath.Join(peers, name)
		commit, isRelease := strings.CutPrefix(name, releasePrefix)
		if isRelease {
			module = filepath.Join(dir, "module-"+name)
			if err := writeReleaseModule(ctx, peers, commit, module); err != nil {
				return nil, err
			}
		}
		binary, err := program.Build(ctx, module, filepath.Join(dir, "node-"+name), race && !isRelease && !(library{name: name}).peer())
		if err != nil {
			return nil, err
		}
		libs[name] = library{name: name, binary: binary}
	}
	return libs, nil
}

package main

import (
	"archive/zip"
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"strings"

	"github.com/hashicorp/raft/testing/suites/internal/program"
)

// This file builds the current node program with an earlier release of this library, taken from the git history.
// Any test cluster can include servers that run such a release.

// releasePrefix, followed by a commit hash, names an earlier release.
const releasePrefix = "release-"

// ownReleases are the earlier releases of this library, the newest first.
var ownReleases = []string{releasePrefix + "bfce0d3", releasePrefix + "55ead08", releasePrefix + "3b0332f"}

// git runs a git command in the repository that contains the directory peers, and returns the output.
func git(ctx context.Context, peers string, args ...string) ([]byte, error) {
	cmd := exec.CommandContext(ctx, "git", args...)
	cmd.Dir = filepath.Join(peers, "..", "..", "..", "..")
	var complaint bytes.Buffer
	cmd.Stderr = &complaint
	out, err := cmd.Output()
	if err != nil {
		return nil, fmt.Errorf("git %s: %w: %s", strings.Join(args, " "), err, bytes.TrimSpace(complaint.Bytes()))
	}
	return out, nil
}

// checkRelease returns an error if the git history lacks the release's commit, for example in a shallow clone.
func checkRelease(ctx context.Context, peers, name string) error {
	commit := strings.TrimPrefix(name, releasePrefix)
	if _, err := git(ctx, peers, "cat-file", "-e", commit+"^{commit}"); err != nil {
		return fmt.Errorf("%s is built from the commit %s, which needs git and a clone with the whole history: %w", name, commit, err)
	}
	return nil
}

// releaseSource returns a directory with the files of a commit. The directory is in the user's cache directory,
// because Go's build cache only helps if the sources keep the same path between builds.
func releaseSource(ctx context.Context, peers, commit string) (string, error) {
	cache, err := os.UserCacheDir()
	if err != nil {
		return "", err
	}
	dir := filepath.Join(cache, "raft-interop", commit)
	if _, err := os.Stat(dir); !errors.Is(err, fs.ErrNotExist) {
		return dir, err
	}
	archive, err := git(ctx, peers, "archive", "--format=zip", "-0", commit)
	if err != nil {
		return "", err
	}
	files, err := zip.NewReader(bytes.NewReader(archive), int64(len(archive)))
	if err != nil {
		return "", err
	}
	if err := os.MkdirAll(filepath.Dir(dir), 0o755); err != nil {
		return "", err
	}
	partial, err := os.MkdirTemp(filepath.Dir(dir), "partial-")
	if err != nil {
		return "", err
	}
	defer os.RemoveAll(partial)
	if err := os.CopyFS(partial, files); err != nil {
		return "", err
	}
	if err := os.Rename(partial, dir); err != nil && !errors.Is(err, fs.ErrExist) { // a parallel build may have created dir
		return "", err
	}
	return dir, nil
}

// releaseFlags returns the go build flags for building peers/ours with an earlier release. With these flags, the Raft
// library and main.go come from that release, while package node comes from the current code. releaseFlags writes the
// files that the flags refer to into dir.
func releaseFlags(ctx context.Context, peers, commit, dir string) ([]string, error) {
	source, err := releaseSource(ctx, peers, commit)
	if err != nil {
		return nil, err
	}
	if dir, err = filepath.Abs(dir); err != nil {
		return nil, err
	}
	mainFile, modFile, suites := filepath.Join(dir, "main.go"), filepath.Join(dir, "go.mod"), filepath.Join(peers, "..", "..")
	mainText, mainErr := releaseMain(source)
	mod, modErr := os.ReadFile(filepath.Join(suites, "go.mod"))
	sum, sumErr := os.ReadFile(filepath.Join(suites, "go.sum"))
	err = errors.Join(mainErr, modErr, sumErr, os.MkdirAll(dir, 0o755),
		os.WriteFile(mainFile, mainText, 0o644), os.WriteFile(modFile, mod, 0o644), os.WriteFile(filepath.Join(dir, "go.sum"), sum, 0o644))
	if err != nil {
		return nil, err
	}
	edit := exec.CommandContext(ctx, "go", "mod", "edit", "-replace=github.com/hashicorp/raft="+source, modFile)
	if out, err := edit.CombinedOutput(); err != nil {
		return nil, fmt.Errorf("go mod edit %s: %w\n%s", modFile, err, out)
	}
	overlay, err := program.Overlay(dir, filepath.Join(peers, ours, "main.go"), mainFile)
	return []string{"-modfile=" + modFile, "-mod=mod", overlay}, err
}

// releaseMain returns the file peers/ours/main.go of the release whose files are in the directory source. In some
// releases this suite was in testing/interop, so releaseMain rewrites the file's imports to the suite's present
// path.
func releaseMain(source string) ([]byte, error) {
	const present, earlier = "testing/suites/interop", "testing/interop"
	text, err := os.ReadFile(filepath.Join(source, present, "peers", ours, "main.go"))
	if errors.Is(err, fs.ErrNotExist) {
		text, err = os.ReadFile(filepath.Join(source, earlier, "peers", ours, "main.go"))
	}
	return bytes.ReplaceAll(text, []byte(earlier), []byte(present)), err
}

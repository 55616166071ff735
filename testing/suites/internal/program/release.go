package program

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
)

// This file builds programs with a commit of this library, taken from the git history.
// The parameter suites is always the path of testing/suites.

// LastRelease is the commit of this library's newest release.
const LastRelease = "d74fbac3"

// git runs a git command in the repository that contains suites, and returns the output.
func git(ctx context.Context, suites string, args ...string) ([]byte, error) {
	cmd := exec.CommandContext(ctx, "git", args...)
	cmd.Dir = filepath.Join(suites, "..", "..")
	var complaint bytes.Buffer
	cmd.Stderr = &complaint
	out, err := cmd.Output()
	if err != nil {
		return nil, fmt.Errorf("git %s: %w: %s", strings.Join(args, " "), err, bytes.TrimSpace(complaint.Bytes()))
	}
	return out, nil
}

// CheckRelease returns an error if the git history lacks the release's commit, for example in a
// shallow clone.
func CheckRelease(ctx context.Context, suites, commit string) error {
	if _, err := git(ctx, suites, "cat-file", "-e", commit+"^{commit}"); err != nil {
		return fmt.Errorf("the release %s is built from its commit, which needs git and a clone with the whole history: %w", commit, err)
	}
	return nil
}

// ReleaseSource returns a directory with the files of a commit. The directory is in the user's
// cache directory, because Go's build cache only helps if the sources keep the same path between
// builds.
func ReleaseSource(ctx context.Context, suites, commit string) (string, error) {
	cache, err := os.UserCacheDir()
	if err != nil {
		return "", err
	}
	dir := filepath.Join(cache, "raft-interop", commit)
	if _, err := os.Stat(dir); !errors.Is(err, fs.ErrNotExist) {
		return dir, err
	}
	archive, err := git(ctx, suites, "archive", "--format=zip", "-0", commit)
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
	// A parallel build may have created dir.
	if err := os.Rename(partial, dir); err != nil && !errors.Is(err, fs.ErrExist) {
		return "", err
	}
	return dir, nil
}

// ReleaseFlags returns the flags that make [Build] use the library in the directory source. It
// writes the files that they refer to into dir, which must be an absolute path.
func ReleaseFlags(ctx context.Context, suites, source, dir string) ([]string, error) {
	modFile := filepath.Join(dir, "go.mod")
	mod, modErr := os.ReadFile(filepath.Join(suites, "go.mod"))
	sum, sumErr := os.ReadFile(filepath.Join(suites, "go.sum"))
	err := errors.Join(modErr, sumErr, os.MkdirAll(dir, 0o755),
		os.WriteFile(modFile, mod, 0o644), os.WriteFile(filepath.Join(dir, "go.sum"), sum, 0o644))
	if err != nil {
		return nil, err
	}
	edit := exec.CommandContext(ctx, "go", "mod", "edit", "-replace=github.com/hashicorp/raft="+source, modFile)
	if out, err := edit.CombinedOutput(); err != nil {
		return nil, fmt.Errorf("go mod edit %s: %w\n%s", modFile, err, out)
	}
	return []string{"-modfile=" + modFile, "-mod=mod"}, nil
}

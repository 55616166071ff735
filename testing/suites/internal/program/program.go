// Package program builds the programs that the suites run.
package program

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
)

// Build compiles the command in the directory dir to a file, and returns the file's absolute path.
// If race is true the program gets the race detector. The flags are passed to go build.
func Build(ctx context.Context, dir, file string, race bool, flags ...string) (path string, err error) {
	path, err = filepath.Abs(file)
	if err != nil {
		return "", err
	}
	args := append([]string{"build", "-o", path}, flags...)
	if race {
		args = append(args, "-race")
	}
	cmd := exec.CommandContext(ctx, "go", append(args, ".")...)
	cmd.Dir = dir
	cmd.Env = append(os.Environ(), "GOWORK=off")
	if out, err := cmd.CombinedOutput(); err != nil {
		return "", fmt.Errorf("build %s: %w\n%s", dir, err, out)
	}
	return path, nil
}

// ModFile returns the flag that makes [Build] use a release of hashicorp/raft, such as
// "upstream-1.7.3". The flag names that release's module file in testing/suites. The working
// directory must be the directory of a suite.
func ModFile(library string) (flag string, err error) {
	path, err := filepath.Abs(filepath.Join("..", library+".mod"))
	return "-modfile=" + path, err
}

// Overlay returns a flag for [Build]. The flag makes the compiler read, for each path that is a key
// of sources, the file at the path that is its value. The former need not exist. Overlay writes a
// file into dir, which must be an absolute path.
func Overlay(dir string, sources map[string]string) (flag string, err error) {
	absolute := map[string]string{}
	for target, source := range sources {
		if target, err = filepath.Abs(target); err != nil {
			return "", err
		}
		if absolute[target], err = filepath.Abs(source); err != nil {
			return "", err
		}
	}
	overlay, err := json.Marshal(map[string]any{"Replace": absolute})
	if err != nil {
		return "", err
	}
	file := filepath.Join(dir, "overlay.json")
	return "-overlay=" + file, os.WriteFile(file, overlay, 0o600)
}

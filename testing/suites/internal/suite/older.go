package suite

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"go/build"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/hashicorp/raft/testing/suites/internal/program"
)

// This file builds the safety suite's program with several versions of the library. All versions
// have one module path, so each older one is copied to another import path. The copies are
// temporary files, which the compiler sees through an overlay.

const (
	modulePath    = "github.com/hashicorp/raft"
	scenariosPath = modulePath + "/testing/suites/safety/scenarios"
)

// BuildWithOlder is like [Build] for the safety suite's scenarios. The program also gets the older
// libraries, and finds each in library.Older under its key.
func BuildWithOlder(ctx context.Context, dir, library string, older map[string]string) (Program, error) {
	scenarios, err := filepath.Abs("scenarios")
	if err != nil {
		return Program{}, err
	}
	files := map[string][]byte{} // by their paths below scenarios
	for name, source := range older {
		if err := errors.Join(copyLibrary(ctx, files, dir, name, source), copyAdapter(files, scenarios, name)); err != nil {
			return Program{}, err
		}
	}
	overlay, err := writeOverlay(dir, scenarios, files)
	if err != nil {
		return Program{}, err
	}
	flags, err := flagsFor(ctx, dir, library)
	if err != nil {
		return Program{}, err
	}
	path, err := program.Build(ctx, scenarios, filepath.Join(dir, library), false, append(flags, overlay)...)
	return Program{path}, err
}

// copyLibrary adds a library's root package to files, with the packages of its module that it needs.
// Assembly needs a real directory, so a package that has some is copied in its portable form.
func copyLibrary(ctx context.Context, files map[string][]byte, dir, name, library string) error {
	packages, err := listPackages(ctx, dir, library)
	if err != nil {
		return err
	}
	packages = slices.DeleteFunc(packages, func(p goPackage) bool {
		return !strings.HasPrefix(p.ImportPath+"/", modulePath+"/")
	})
	var renamed []string
	for _, p := range packages {
		renamed = append(renamed, strconv.Quote(p.ImportPath), strconv.Quote(copyPath(name)+p.below()))
	}
	imports := strings.NewReplacer(renamed...)
	for _, p := range packages {
		if len(p.SFiles) > 0 {
			if p.GoFiles, err = portableFiles(p.Dir); err != nil {
				return err
			}
		}
		for _, file := range p.GoFiles {
			text, err := os.ReadFile(filepath.Join(p.Dir, file))
			if err != nil {
				return err
			}
			text = buildConstraint.ReplaceAll(text, nil) // the file has been chosen
			files[filepath.Join(name, "raft", p.below(), file)] = []byte(imports.Replace(string(text)))
		}
	}
	return nil
}

var buildConstraint = regexp.MustCompile(`(?m)^//go:build .*\n`)

// portableFiles returns the Go files that a package has on a processor for which it has no assembly.
func portableFiles(dir string) ([]string, error) {
	portable := build.Default
	portable.GOARCH = "riscv64"
	p, err := portable.ImportDir(dir, 0)
	return p.GoFiles, err
}

// goPackage is a result of go list.
type goPackage struct {
	ImportPath, Dir string
	GoFiles, SFiles []string
}

// below returns the package's path below its module, with a leading slash.
func (p goPackage) below() string { return strings.TrimPrefix(p.ImportPath, modulePath) }

// listPackages returns a library's root package, and all that it imports.
func listPackages(ctx context.Context, dir, library string) (list []goPackage, err error) {
	flags, err := flagsFor(ctx, dir, library)
	if err != nil {
		return nil, err
	}
	var complaint bytes.Buffer
	cmd := exec.CommandContext(ctx, "go", slices.Concat([]string{"list", "-deps", "-json=ImportPath,Dir,GoFiles,SFiles"}, flags, []string{modulePath})...)
	cmd.Env, cmd.Stderr = append(os.Environ(), "GOWORK=off"), &complaint
	out, err := cmd.Output()
	if err != nil {
		return nil, fmt.Errorf("list the packages of %s: %w\n%s", library, err, &complaint)
	}
	for results := json.NewDecoder(bytes.NewReader(out)); results.More(); {
		var p goPackage
		if err := results.Decode(&p); err != nil {
			return nil, err
		}
		list = append(list, p)
	}
	return list, nil
}

func copyPath(name string) string { return scenariosPath + "/" + name + "/raft" }

const registration = `package main

import (
	"%[1]s/%[2]s/adapter"
	"%[1]s/library"
)

func init() { library.Older[%[2]q] = adapter.NewServer }
`

// copyAdapter adds the adapter for a copied library to files, and the file that registers it.
func copyAdapter(files map[string][]byte, scenarios, name string) error {
	sources, err := filepath.Glob(filepath.Join(scenarios, "adapter", "*.go"))
	if err != nil {
		return err
	}
	for _, source := range sources {
		text, err := os.ReadFile(source)
		if err != nil {
			return err
		}
		files[filepath.Join(name, "adapter", filepath.Base(source))] = bytes.Replace(text, []byte(`old "`+modulePath+`"`), []byte(`old "`+copyPath(name)+`"`), 1)
	}
	files["with_"+name+".go"] = fmt.Appendf(nil, registration, scenariosPath, name)
	return nil
}

// writeOverlay writes the files into dir, and returns the flag that shows them to the compiler
// below root.
func writeOverlay(dir, root string, files map[string][]byte) (flag string, err error) {
	sources := map[string]string{}
	for name, text := range files {
		source := filepath.Join(dir, "older", name)
		if err := errors.Join(os.MkdirAll(filepath.Dir(source), 0o755), os.WriteFile(source, text, 0o644)); err != nil {
			return "", err
		}
		sources[filepath.Join(root, name)] = source
	}
	return program.Overlay(dir, sources)
}

package compat

import (
	"path"
	"reflect"
	"runtime"
	"runtime/debug"
	"slices"
	"strings"
	"testing"

	"golang.org/x/mod/semver"
)

// go.mod pins the versions of hashicorp's stores. `make newer` runs the same tests with later
// versions.

// isAtLeast reports whether the module that defines a function has at least the given version. It
// reads the version from the function's file path, because that path is the only place where a test
// binary records the version.
func isAtLeast(t *testing.T, function any, version string) bool {
	at := reflect.ValueOf(function).Pointer()
	file, _ := runtime.FuncForPC(at).FileLine(at)
	have := path.Dir(file[strings.LastIndex(file, "@")+1:])
	if !semver.IsValid(have) {
		t.Fatalf("%s names no version", file)
	}
	return semver.Compare(have, version) >= 0
}

func hasBuildTag(tag string) bool {
	info, ok := debug.ReadBuildInfo()
	return ok && slices.ContainsFunc(info.Settings, func(s debug.BuildSetting) bool {
		return s.Key == "-tags" && slices.Contains(strings.Split(s.Value, ","), tag)
	})
}

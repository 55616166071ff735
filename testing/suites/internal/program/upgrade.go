package program

import (
	"context"
	"path/filepath"
)

// An Upgrade has the paths of the programs for an upgrade from the last release.
type Upgrade struct{ Released, Current, Raftctl string }

// BuildUpgrade compiles the command in the working directory with [LastRelease] and with this
// checkout, and also raftctl. It writes the programs into dir, which must be an absolute path.
func BuildUpgrade(ctx context.Context, suites, dir string) (u Upgrade, err error) {
	source, err := ReleaseSource(ctx, suites, LastRelease)
	if err != nil {
		return u, err
	}
	flags, err := ReleaseFlags(ctx, suites, source, dir)
	if err != nil {
		return u, err
	}
	if u.Released, err = Build(ctx, ".", filepath.Join(dir, "released"), false, flags...); err != nil {
		return u, err
	}
	if u.Current, err = Build(ctx, ".", filepath.Join(dir, "current"), false); err != nil {
		return u, err
	}
	u.Raftctl, err = Build(ctx, filepath.Join(suites, "../../cmd/raftctl"), filepath.Join(dir, "raftctl"), false)
	return u, err
}

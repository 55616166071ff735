package fleet

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"
	"strings"
)

// This file sets a copy aside that may have writes which its group lacks. A marker file keeps the
// copy stopped across restarts, because the evidence fades as the group's log grows. The marker has
// the copy's term and the reason.

func (f *Fleet[S]) asideFileOf(group string) string {
	return filepath.Join(f.config.Host.Dir, group+".aside")
}

func (f *Fleet[S]) errAside(group, reason string) error {
	return kept(fmt.Errorf("%s (to run it again, delete %s and restart the host)", reason, f.asideFileOf(group)))
}

// setAside stops a replica, and keeps it for an operator.
func (f *Fleet[S]) setAside(group, reason string) error {
	r := f.replicas.get(group)
	r.err, r.unmarked = f.errAside(group, reason), ""
	err := writeDurably(f.asideFileOf(group), fmt.Sprint(r.status().Term, " ", reason))
	if err != nil {
		r.unmarked = reason
	}
	f.replicas.set(group, r)
	return errors.Join(r.err, err, r.stop())
}

// checkAsideFile returns an error if a replica that has just started was set aside. A marker is void
// once an operator has discarded the copy, or has recovered the group from it.
func (f *Fleet[S]) checkAsideFile(group string, isNew bool, term uint64) error {
	content, err := os.ReadFile(f.asideFileOf(group))
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	} else if err != nil {
		return err
	}
	number, reason, _ := strings.Cut(string(content), " ")
	if then, err := strconv.ParseUint(number, 10, 64); isNew || err == nil && wasRecoveredSince(term, then) {
		return os.Remove(f.asideFileOf(group))
	}
	return f.errAside(group, reason)
}

func writeDurably(path, content string) error {
	file, err := os.Create(path)
	if err != nil {
		return err
	}
	_, err = file.WriteString(content)
	if err := errors.Join(err, file.Sync(), file.Close()); err != nil {
		return err
	}
	dir, err := os.Open(filepath.Dir(path))
	if err != nil {
		return err
	}
	_ = dir.Sync() // Some systems cannot sync a directory.
	return dir.Close()
}

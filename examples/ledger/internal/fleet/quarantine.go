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

// This file quarantines a replica, that is, stops it and keeps it for an operator, if it may have
// writes that its group lacks. A quarantine file, GROUP.aside, keeps the replica stopped across
// restarts, because the evidence fades as the group's log grows. The file has the replica's term
// and the reason.

// quarantineFile returns the path of the file that keeps this host's replica of a group stopped.
func (f *Fleet[S]) quarantineFile(group string) string {
	return filepath.Join(f.config.Host.Dir, group+".aside")
}

// quarantinedError returns the error of a replica that is kept stopped for an operator, with the
// way to run it again.
func (f *Fleet[S]) quarantinedError(group, reason string) error {
	return markNeedsOperator(fmt.Errorf("%s (to run it again, delete %s and restart the host)", reason, f.quarantineFile(group)))
}

// quarantineReplica stops a replica that may have writes which its group lacks, and writes a file
// that keeps the replica stopped across restarts until an operator decides. The result is always an
// error with the reason. If the file cannot be written, the next pass over the groups tries again.
func (f *Fleet[S]) quarantineReplica(group, reason string) error {
	r := f.replicas.get(group)
	r.err, r.unsavedQuarantineReason = f.quarantinedError(group, reason), ""
	err := writeDurably(f.quarantineFile(group), fmt.Sprint(r.status().Term, " ", reason))
	if err != nil {
		r.unsavedQuarantineReason = reason
	}
	f.replicas.set(group, r)
	return errors.Join(r.err, err, r.stop())
}

// checkQuarantineFile returns an error if a replica that has just started has a file that keeps it
// stopped for an operator. An obsolete file is deleted instead. The file is obsolete if the replica
// replaces a discarded one (isNew), or if the replica's current term shows that an operator has
// since recovered the group from it.
func (f *Fleet[S]) checkQuarantineFile(group string, isNew bool, term uint64) error {
	content, err := os.ReadFile(f.quarantineFile(group))
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	} else if err != nil {
		return err
	}
	// The file has the replica's term at the time of writing, a space, and the reason.
	number, reason, _ := strings.Cut(string(content), " ")
	if quarantineTerm, err := strconv.ParseUint(number, 10, 64); isNew || err == nil && wasRecoveredSince(term, quarantineTerm) {
		return os.Remove(f.quarantineFile(group))
	}
	return f.quarantinedError(group, reason)
}

// writeDurably writes a file, and syncs it and its directory.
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

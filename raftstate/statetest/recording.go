package statetest

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"time"

	"github.com/hashicorp/raft/raftstate/internal/inside"
)

// This file stores recordings, and compares a service with them. Services commit these files, so
// every later release must read them.

// A recording is what one version of a service has stored and done.
type recording struct {
	Version  uint64
	Commands map[string]inside.Command
	Fields   []string
	Steps    []step
}

// A step is an entry and its effect.
type step struct {
	Time  time.Time
	Entry string
	inside.Outcome
	Digest string // The start of the digest of the state after the entry.
}

var recordingName = regexp.MustCompile(`^v\d+\.json$`)

// checkRecordings checks the service against each recording in dir.
func (s *service) checkRecordings(dir string) error {
	files, err := os.ReadDir(dir)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	for _, file := range files {
		if !recordingName.MatchString(file.Name()) {
			continue
		}
		path := filepath.Join(dir, file.Name())
		data, err := os.ReadFile(path)
		if err != nil {
			return err
		}
		old := new(recording)
		if err := json.Unmarshal(data, old); err != nil || len(old.Steps) == 0 {
			return errors.Join(fmt.Errorf("%s is not a recording: get it back from version control", path), err)
		}
		if err := s.checkRecording(old); err != nil {
			return fmt.Errorf("%w\nIf version %d is released, %s. If it is not, delete %s", err, old.Version, remedyFor(err), path)
		}
	}
	return nil
}

var errNewField = errors.New("was added without a new version")

// remedyFor says how to correct a mistake that checkRecording has found in a released version. A
// binary cannot read a snapshot with a field that it lacks, so no remedy takes a field away.
func remedyFor(err error) string {
	if errors.Is(err, errNewField) {
		return "keep the field, and pass a further list of Commands to raftstate.New. Set the field only in those commands, " +
			"or once tx.Version has reached their version; but if a released binary sets it already, leave that code as it is"
	}
	return "its commands and fields must stay as they were released, so keep every field that any release has. " +
		"Make the change in a new version: with a new command, or once tx.Version has reached that version"
}

// checkRecording checks that the service can run beside the version of a recording, and after it.
func (s *service) checkRecording(old *recording) error {
	commands, fields := s.Commands(), s.Fields()
	for _, name := range slices.Sorted(maps.Keys(old.Commands)) {
		switch was, is := old.Commands[name], commands[name]; {
		case is.Fields == nil:
			return fmt.Errorf("the command %q was removed or renamed", name)
		case is.Version != was.Version:
			return fmt.Errorf("the command %q has moved from version %d to version %d", name, was.Version, is.Version)
		case !slices.Equal(is.Fields, was.Fields):
			return fmt.Errorf("the fields of the command %q have changed from %q to %q", name, was.Fields, is.Fields)
		}
	}
	for _, name := range slices.Sorted(maps.Keys(commands)) {
		if _, isOld := old.Commands[name]; !isOld && commands[name].Version <= old.Version {
			return fmt.Errorf("the command %q was added without a new version", name)
		}
	}
	for _, field := range old.Fields {
		if !slices.Contains(fields, field) {
			return fmt.Errorf("the field %q was removed, renamed without a tag, or given another type", field)
		}
	}
	for _, field := range fields {
		if old.Version >= s.version && !slices.Contains(old.Fields, field) {
			return fmt.Errorf("the field %q %w", field, errNewField)
		}
	}
	if err := s.repeat(old); err != nil {
		return fmt.Errorf("the behaviour of a command has changed: %w", err)
	}
	return nil
}

// saveIfNew writes the recording to dir, unless its version has one there.
func (r *recording) saveIfNew(dir string) error {
	path := filepath.Join(dir, fmt.Sprintf("v%d.json", r.Version))
	if _, err := os.Stat(path); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	data, err := json.MarshalIndent(r, "", "")
	if err != nil {
		return err
	}
	if err := os.MkdirAll(dir, 0o777); err != nil {
		return err
	}
	return os.WriteFile(path, append(data, '\n'), 0o666)
}

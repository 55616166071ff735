package statetest

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"time"

	"github.com/hashicorp/raft/raftstate/internal/inside"
)

// This file stores and loads recordings. Services commit these files, so every later release must
// read them.

// A recording describes one version of a service: its commands, its stored fields, and a run of
// random commands with their effects. Later versions must repeat that run exactly.
type recording struct {
	Version  uint64
	Commands map[string]inside.Command
	Fields   []string
	Steps    []step
}

// A step is one log entry of a recorded run, with its effect.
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
			return fmt.Errorf("%w\nThe recording is %s. Only if version %d has never been released, delete that file instead", err, path, old.Version)
		}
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

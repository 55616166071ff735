package main

import (
	"bufio"
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"time"

	"github.com/hashicorp/raft/bench/compare/load"
)

// A record is the outcome of one run of a peer. Each record is one line in the file of results.
type record struct {
	Round   int          `json:"round"`
	Peer    string       `json:"peer"`
	Args    string       `json:"args"`
	Build   string       `json:"build,omitempty"` // This is a hash of the peer's executable.
	At      time.Time    `json:"at"`
	Metrics load.Metrics `json:"metrics,omitempty"`
	Failure string       `json:"failure,omitempty"`

	// The peer does not support the arguments.
	Unsupported bool `json:"unsupported,omitempty"`
}

// A setting describes the conditions that all runs in a results file share. It is stored as the
// file's first line.
type setting struct {
	Time  string `json:"time"` // Each run measured for this long.
	Short bool   `json:"short"`
	CPU   string `json:"cpu"`
	Cores int    `json:"cores"`
	Go    string `json:"go"`
	OS    string `json:"os"`
}

// A results value holds all records so far, and appends new ones to a file.
type results struct {
	setting setting
	records map[runID]record
	file    *os.File // The file is nil if the results are only kept in memory.
}

// A runID identifies a run. A later record with the same runID replaces an earlier one.
type runID struct {
	measurement
	round int
}

func (r record) id() runID { return runID{measurement{r.Peer, r.Args}, r.Round} }

func newResults(s setting) *results { return &results{setting: s, records: map[runID]record{}} }

// loadResults reads the named file of results.
func loadResults(name string) (*results, error) {
	file, err := os.Open(name)
	if err != nil {
		return nil, err
	}
	defer file.Close()
	res, err := readResults(file)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", name, err)
	}
	return res, nil
}

// readResults parses a file of results.
func readResults(r io.Reader) (*results, error) {
	lines := bufio.NewReader(r)
	res := newResults(setting{})
	for n := 1; ; n++ {
		line, err := lines.ReadBytes('\n')
		if errors.Is(err, io.EOF) {
			return res, nil // An incomplete last line comes from a killed process, and is ignored.
		}
		if err != nil {
			return nil, err
		}
		if err := res.read(n, line); err != nil {
			return nil, fmt.Errorf("line %d: %w", n, err)
		}
	}
}

// read parses line n of the file, where the first line is 1.
func (res *results) read(n int, line []byte) error {
	if n == 1 {
		return json.Unmarshal(line, &res.setting)
	}
	var rec record
	if err := json.Unmarshal(line, &rec); err != nil {
		return err
	}
	res.records[rec.id()] = rec
	return nil
}

// openResults opens or creates the named file of results for appending. It fails if the file's
// results were measured under conditions other than s. With an empty name the results are only kept
// in memory.
func openResults(name string, s setting) (*results, error) {
	if name == "" {
		return newResults(s), nil
	}
	data, err := os.ReadFile(name)
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		return nil, err
	}
	whole := bytes.LastIndexByte(data, '\n') + 1
	res, err := readResults(bytes.NewReader(data[:whole]))
	if err != nil {
		return nil, fmt.Errorf("%s: %w", name, err)
	}
	if whole > 0 && res.setting != s {
		return nil, fmt.Errorf("%s has results for the setting %+v, but this run has %+v; pass another file to -out", name, res.setting, s)
	}
	if res.file, err = os.OpenFile(name, os.O_CREATE|os.O_WRONLY|os.O_APPEND, 0o644); err != nil {
		return nil, err
	}
	if err := res.file.Truncate(int64(whole)); err != nil {
		return nil, errors.Join(err, res.file.Close())
	}
	if whole == 0 {
		res.setting = s
		err = res.append(s)
	}
	return res, err
}

// add stores a record and appends it to the file at once, so that an interruption loses no finished
// run.
func (res *results) add(rec record) error {
	res.records[rec.id()] = rec
	return res.append(rec)
}

func (res *results) append(v any) error {
	if res.file == nil {
		return nil
	}
	line, err := json.Marshal(v)
	if err != nil {
		return err
	}
	_, err = res.file.Write(append(line, '\n'))
	return err
}

func (res *results) close() error {
	if res.file == nil {
		return nil
	}
	return res.file.Close()
}

// done reports whether a run has been made and has not failed.
func (res *results) done(id runID) bool {
	rec, ok := res.records[id]
	return ok && rec.Failure == ""
}

// checkBuild returns an error if the results include runs of a different build of the named
// benchmark program. A median that mixes the runs of two builds would be meaningless.
func (res *results) checkBuild(peer, build string) error {
	for _, rec := range res.records {
		if rec.Peer == peer && rec.Build != build {
			return fmt.Errorf("the peer %s has changed since round %d was measured; pass another file to -out", peer, rec.Round)
		}
	}
	return nil
}

// series returns the values that a metric of a measurement had in each round.
func (res *results) series(m measurement, metric string) series {
	s := series{}
	for id, rec := range res.records {
		if value, ok := rec.Metrics[metric]; ok && id.measurement == m {
			s[id.round] = value
		}
	}
	return s
}

// count returns how many runs of a measurement have succeeded and how many have failed.
func (res *results) count(m measurement) (succeeded, failed int) {
	for id, rec := range res.records {
		switch {
		case id.measurement != m || rec.Unsupported:
		case rec.Failure != "":
			failed++
		default:
			succeeded++
		}
	}
	return succeeded, failed
}

// checkouts returns the sorted names of the peers in the results that were built from other
// checkouts.
func (res *results) checkouts() []string {
	var names []string
	for _, rec := range res.records {
		if !slices.Contains(peerNames, rec.Peer) && !slices.Contains(names, rec.Peer) {
			names = append(names, rec.Peer)
		}
	}
	slices.Sort(names)
	return names
}

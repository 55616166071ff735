package main

import (
	"context"
	_ "embed"
	"errors"
	"fmt"
	"strings"

	"github.com/hashicorp/raft/testing/suites/safety/words"
)

// This file reads the histories that every run of the tests plays.

//go:embed known.txt
var knownText string

// A knownHistory is a line of known.txt. The commit and the symptom are empty for a routine that no
// release has failed.
type knownHistory struct {
	words.History
	commit  string
	symptom words.Symptom
}

func parseKnown(text string) (list []knownHistory, err error) {
	for line := range strings.Lines(text) {
		if line, _, _ = strings.Cut(line, "#"); strings.TrimSpace(line) == "" {
			continue
		}
		history, fault, hasFault := strings.Cut(line, "|")
		var k knownHistory
		if k.History, err = words.Parse(strings.TrimSpace(history)); err != nil {
			return nil, fmt.Errorf("known.txt: %w", err)
		}
		if _, err := fmt.Sscan(fault, &k.commit, &k.symptom); hasFault && err != nil {
			return nil, fmt.Errorf("known.txt: a commit and a symptom must follow the | in %q", line)
		}
		list = append(list, k)
	}
	return list, nil
}

// knownRounds is how often the tests play each history that a release has failed.
const knownRounds = 3

// checkKnown returns an error unless each known history reliably shows its fault on its commit.
func checkKnown(ctx context.Context, dir string) error {
	const tries = 5
	list, err := parseKnown(knownText)
	referees, errs := map[string]*referee{}, []error{err}
	for _, k := range list {
		if k.commit == "" {
			continue
		}
		if referees[k.commit] == nil {
			if referees[k.commit], err = newReferee(ctx, dir, k.commit, ""); err != nil {
				return err
			}
		}
		shown := 0
		for range tries {
			if referees[k.commit].finds(k) {
				shown++
			}
		}
		if fmt.Printf("%d of %d  %s  %-14s %v\n", shown, tries, k.commit, k.symptom, k.History); shown < tries {
			errs = append(errs, fmt.Errorf("'%v' does not reliably show %s on %s", k.History, k.symptom, k.commit))
		}
	}
	return errors.Join(errs...)
}

// finds reports whether one run of the tests would find a known history's fault.
func (r *referee) finds(k knownHistory) bool {
	for range knownRounds {
		t := r.newTrial(k.History)
		_, isBroken := t.breaks(k.symptom, 1)
		if _, isWorse := t.costsMore(k.symptom, r.others[0], confirmations); isBroken || isWorse {
			return true
		}
	}
	return false
}

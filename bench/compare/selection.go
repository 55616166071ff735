package main

import (
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
)

// A selection holds the flags that choose cases and entrants.
type selection struct {
	run, skip string // These are the regular expressions given by -run and -skip.

	// This is a comma-separated list of programs or entrants. An empty list selects all entrants.
	peers string

	// A large case is selected only by a -run that matches it, unless nothing is measured.
	onlyPrints bool

	short     bool
	checkouts []string // These are the names of the peers that are built from other checkouts.
}

// cases returns the selected cases with their selected entrants.
func (s selection) cases() ([]testCase, error) {
	run, err := regexp.Compile(s.run)
	if err != nil {
		return nil, fmt.Errorf("-run: %w", err)
	}
	skip, err := regexp.Compile(s.skip)
	if err != nil {
		return nil, fmt.Errorf("-skip: %w", err)
	}
	all := allCases()
	for i, c := range all {
		all[i].entrants = s.withCheckouts(c.entrants)
	}
	names := strings.FieldsFunc(s.peers, func(r rune) bool { return r == ',' })
	if err := checkNames("-peers", names, all); err != nil {
		return nil, err
	}
	var selected []testCase
	for _, c := range all {
		c.entrants = slices.DeleteFunc(c.entrants, func(e entrant) bool {
			return len(names) > 0 && !slices.ContainsFunc(names, e.hasName) || s.skip != "" && skip.MatchString(c.name()+"/"+e.String())
		})
		if c.load.isLarge() && s.run == "" && !s.onlyPrints {
			continue
		}
		if s.short {
			c.load = c.load.shortened()
		}
		if run.MatchString(c.name()) && len(c.entrants) > 0 {
			selected = append(selected, c)
		}
	}
	if len(selected) == 0 {
		return nil, errors.New("-run, -peers and -skip leave no case to run; -list alone shows all cases")
	}
	return selected, nil
}

// withCheckouts returns a copy of entrants. After each entrant that uses this library, it inserts
// an entrant with the same settings for every checkout that -checkout names.
func (s selection) withCheckouts(entrants []entrant) []entrant {
	var all []entrant
	for _, e := range entrants {
		all = append(all, e)
		if e.peer == "ours" {
			for _, e.peer = range s.checkouts {
				all = append(all, e)
			}
		}
	}
	return all
}

// hasName reports whether name is the entrant's full name or the name of its peer.
func (e entrant) hasName(name string) bool { return name == e.peer || name == e.String() }

// checkNames returns an error if a name in the given flag belongs to no entrant of the cases.
func checkNames(flag string, names []string, cases []testCase) error {
	entrants := entrantsOf(cases)
	for _, name := range names {
		if !slices.ContainsFunc(entrants, func(e entrant) bool { return e.hasName(name) }) {
			return fmt.Errorf("%s: %q is neither a peer nor an entrant; choose from %v", flag, name, entrants)
		}
	}
	return nil
}

// entrantsOf returns each entrant of the cases once, in the order of first appearance.
func entrantsOf(cases []testCase) []entrant {
	var all []entrant
	for _, c := range cases {
		for _, e := range c.entrants {
			if !slices.Contains(all, e) {
				all = append(all, e)
			}
		}
	}
	return all
}

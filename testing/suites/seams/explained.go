package main

import (
	"errors"
	"os"
	"regexp"
	"strings"
)

// These constants locate the list of intended differences, which is part of the users'
// documentation.
const (
	document = "../../../docs/compatibility.md"
	section  = "\n## Custom stores and transports\n"
)

// difference matches an item of that list. The item's text is the reason, written for users. Its
// last line is a comment that names the fact: <!-- seam: PART: FACT -->.
var difference = regexp.MustCompile(`(?m)^- (.+(?:\n  .+)*?)\n  <!-- seam: (\w+): (.+) -->$`)

// explanations returns the documented reason for each behaviour of hashicorp/raft that this library
// does not share. Each map key has two strings: the affected component, such as "FSM", and the
// description of the behaviour.
func explanations() (map[[2]string]string, error) {
	text, err := os.ReadFile(document)
	if err != nil {
		return nil, err
	}
	_, rest, found := strings.Cut(string(text), section)
	if !found {
		return nil, errors.New("no section on the seams in " + document)
	}
	rest, _, _ = strings.Cut(rest, "\n## ")
	reasons := map[[2]string]string{}
	for _, m := range difference.FindAllStringSubmatch(rest, -1) {
		reasons[[2]string{m[2], m[3]}] = strings.Join(strings.Fields(m[1]), " ")
	}
	return reasons, nil
}

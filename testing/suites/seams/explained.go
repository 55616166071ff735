package main

import (
	"os"
	"regexp"
	"strings"
)

// document is the page that lists the intended differences.
const document = "../../../docs/reference/custom-stores.md"

// difference matches an item of such a list. The item's text is the reason, written for users. Its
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
	reasons := map[[2]string]string{}
	for _, m := range difference.FindAllStringSubmatch(string(text), -1) {
		reasons[[2]string{m[2], m[3]}] = strings.Join(strings.Fields(m[1]), " ")
	}
	return reasons, nil
}

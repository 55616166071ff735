package main

import (
	_ "embed"
	"fmt"
	"slices"
	"strings"
)

//go:embed mutants.txt
var list string

// mutant is a deliberate fault: some lines of a file, and their replacement.
type mutant struct {
	name  string
	file  string // relative to the root of the repository
	rules string // the rules in docs/internals/safety-rules.md that the mutant breaks
	what  string
	old   []string
	new   []string
}

// parse reads a list of mutants. The comment at the top of mutants.txt describes the format.
func parse(list string) ([]mutant, error) {
	var all []mutant
	for block := range strings.SplitSeq(list, "\n\n") {
		lines := slices.DeleteFunc(strings.Split(block, "\n"), func(l string) bool {
			return strings.HasPrefix(l, "#") || l == ""
		})
		if len(lines) == 0 {
			continue
		}
		m, err := parseMutant(lines)
		if err != nil {
			return nil, err
		}
		if slices.ContainsFunc(all, func(o mutant) bool { return o.name == m.name }) {
			return nil, fmt.Errorf("two mutants are called %s", m.name)
		}
		all = append(all, m)
	}
	return all, nil
}

func parseMutant(lines []string) (m mutant, err error) {
	head := strings.Fields(lines[0])
	if len(head) < 2 || len(lines) < 4 {
		return m, fmt.Errorf("a mutant needs a line with its name and file, a description, and - and + lines; got %q", lines)
	}
	m = mutant{name: head[0], file: head[1], rules: strings.Join(head[2:], " "), what: lines[1]}
	for _, l := range lines[2:] {
		switch l[0] {
		case '-':
			m.old = append(m.old, l[1:])
		case '+':
			m.new = append(m.new, l[1:])
		default:
			return m, fmt.Errorf("%s: this line must begin with - or +: %q", m.name, l)
		}
	}
	if len(m.old) == 0 || len(m.new) == 0 {
		return m, fmt.Errorf("%s: a mutant needs at least one - line and one + line", m.name)
	}
	return m, nil
}

// apply returns the source with the fault in it.
func (m mutant) apply(source string) (string, error) {
	lines := strings.Split(source, "\n")
	at := -1
	for i := range lines {
		if !m.matches(lines[i:]) {
			continue
		}
		if at >= 0 {
			return "", fmt.Errorf("%s: the lines to replace occur in %s twice, at %d and %d; quote more lines in mutants.txt", m.name, m.file, at+1, i+1)
		}
		at = i
	}
	if at < 0 {
		return "", fmt.Errorf("%s: the lines to replace are not in %s; update them in mutants.txt", m.name, m.file)
	}
	return strings.Join(slices.Replace(lines, at, at+len(m.old), m.new...), "\n"), nil
}

// matches reports whether the given source lines begin with the lines that the mutant replaces.
func (m mutant) matches(lines []string) bool {
	if len(lines) < len(m.old) {
		return false
	}
	return slices.EqualFunc(m.old, lines[:len(m.old)], func(a, b string) bool {
		return strings.TrimSpace(a) == strings.TrimSpace(b)
	})
}

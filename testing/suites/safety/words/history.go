// Package words is a small language for fault-injection tests of a Raft cluster. It parses and
// generates test cases, called histories, and defines their results. The program in ../scenarios
// plays (runs) them. A [History] is one line:
//
//	3 old barrier full:F:30 restart:L
//
// The number is that of the voters, and each further item begins with a [Word] of the vocabulary. A
// trait, such as old or barrier, is a property of the cluster, the service or the network. The
// other words are the steps, in order: an operator's act, a fault that lasts for some seconds, or a
// crash. A step's [Role] selects its servers. Here a follower's log is full for 30 seconds, and
// meanwhile the leader restarts.
//
// A [Score] is the result of one run. It lists the broken guarantees (called promises), such as the
// loss of an acknowledged write, and the costs, such as the number of elections. A [Symptom] is the
// name of a broken promise or of a cost. "go run . words" in the parent directory prints the
// vocabulary.
package words

import (
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
)

// A History describes a cluster, its service, and the things that happen to them.
type History struct {
	Size   int // the number of voters at the start
	Traits []string
	Steps  []Step
}

// A Step is an act, a fault or a crash.
type Step struct {
	Word string
	Role Role

	// Number is the duration of a fault in seconds, the moment of a crash, or 0 for an act.
	Number int
}

// A Role selects the members that a step affects.
type Role byte

// These are the roles.
const (
	Leader   Role = 'L'
	Follower Role = 'F' // one that the previous step has not affected, if there is one
	Same     Role = 'S' // the servers of the previous step
	Rest     Role = 'R' // the members that the previous step has not affected
	Others   Role = 'O' // all followers
	All      Role = 'A'
	Each     Role = 'E' // all members in turn, each once the cluster is well again
)

// Kind returns the kind of the step's word.
func (s Step) Kind() Kind { return byName[s.Word].Kind }

func (s Step) String() string {
	if s.Number == 0 {
		return fmt.Sprintf("%s:%c", s.Word, s.Role)
	}
	return fmt.Sprintf("%s:%c:%d", s.Word, s.Role, s.Number)
}

func (h History) String() string {
	line := append([]string{strconv.Itoa(h.Size)}, h.Traits...)
	for _, s := range h.Steps {
		line = append(line, s.String())
	}
	return strings.Join(line, " ")
}

// Has reports whether the history has any of the traits.
func (h History) Has(traits ...string) bool {
	return slices.ContainsFunc(traits, func(t string) bool { return slices.Contains(h.Traits, t) })
}

// With returns the history with one more trait.
func (h History) With(trait string) History {
	if !h.Has(trait) {
		h.Traits = append(slices.Clip(h.Traits), trait)
	}
	return h
}

// UsesAddedAPI reports whether hashicorp/raft can't play the history.
func (h History) UsesAddedAPI() bool { return h.Has("node", "host") }

// Older returns the trait that names the older library, or "" if no server ever runs one.
func (h History) Older() string {
	if i := slices.IndexFunc(olderLibraries, func(trait string) bool { return h.Has(trait) }); i >= 0 && h.firstSwitch() != "" {
		return olderLibraries[i]
	}
	return ""
}

// BeginsOlder reports whether the cluster is founded with the older library.
func (h History) BeginsOlder() bool { return h.firstSwitch() == "upgrade" }

// firstSwitch returns the word of the first upgrade or downgrade, or "".
func (h History) firstSwitch() string {
	for _, s := range h.Steps {
		if s.Word == "upgrade" || s.Word == "downgrade" {
			return s.Word
		}
	}
	return ""
}

// Parse reads a line such as "3 old barrier full:F:30 restart:L".
func Parse(line string) (h History, err error) {
	size, rest, _ := strings.Cut(strings.Join(strings.Fields(line), " "), " ")
	if h.Size, _ = strconv.Atoi(size); h.Size < 1 || h.Size > 9 {
		return h, fmt.Errorf("history %q: begin with the number of voters, from 1 to 9", line)
	}
	for field := range strings.FieldsSeq(rest) {
		if err := h.add(field); err != nil {
			return h, fmt.Errorf("history %q: %w", line, err)
		}
	}
	if err := h.check(); err != nil {
		return h, fmt.Errorf("history %q: %w", line, err)
	}
	return h, nil
}

func (h *History) add(field string) error {
	parts := strings.Split(field, ":")
	w, ok := byName[parts[0]]
	if !ok {
		return fmt.Errorf("%q is no word: `go run . words` lists them", parts[0])
	}
	usage := fmt.Errorf("%q must have the form %s", field, w.Form())
	if len(parts) != strings.Count(w.Form(), ":")+1 {
		return usage
	}
	if w.Kind == Trait {
		*h = h.With(w.Name)
		return nil
	}
	if len(parts[1]) != 1 || !strings.Contains(w.Roles, parts[1]) {
		return usage
	}
	s := Step{Word: w.Name, Role: Role(parts[1][0])}
	if w.Kind != Act {
		var err error
		if s.Number, err = strconv.Atoi(parts[2]); err != nil || s.Number < 1 {
			return usage
		}
	}
	h.Steps = append(h.Steps, s)
	return nil
}

// check returns an error if the words of a history do not fit together.
func (h History) check() error {
	names := slices.Clone(h.Traits)
	for _, s := range h.Steps {
		names = append(names, s.Word)
	}
	for _, name := range names {
		w := byName[name]
		if i := slices.IndexFunc(w.excludes, func(t string) bool { return t != name && h.Has(t) }); i >= 0 {
			return fmt.Errorf("%s and %s exclude each other", name, w.excludes[i])
		}
		if w.needs != nil && !h.Has(w.needs...) {
			return fmt.Errorf("%s needs %s", name, strings.Join(w.needs, " or "))
		}
	}
	if len(h.Steps) > 0 && (h.Steps[0].Role == Same || h.Steps[0].Role == Rest) {
		return errors.New("the roles S and R need a previous step")
	}
	return nil
}

// Shorter returns the histories that lack one step, all traits or one trait, in this order. The
// trait "brief" stays, since it makes a history shorter.
func (h History) Shorter() (list []History) {
	add := func(traits []string, steps []Step) {
		less := History{h.Size, traits, steps}
		if h.Has("brief") {
			less = less.With("brief")
		}
		if less.check() == nil && len(less.Traits)+len(less.Steps) < len(h.Traits)+len(h.Steps) {
			list = append(list, less)
		}
	}
	for i, s := range h.Steps {
		steps := slices.Delete(slices.Clone(h.Steps), i, i+1)
		if i < len(steps) && steps[i].Role == Same && strings.ContainsRune(byName[steps[i].Word].Roles, rune(s.Role)) {
			steps[i].Role = s.Role
		}
		add(h.Traits, steps)
	}
	add(nil, h.Steps)
	for i := range h.Traits {
		add(slices.Delete(slices.Clone(h.Traits), i, i+1), h.Steps)
	}
	return list
}

package logbase

import (
	"fmt"
	"slices"
	"strings"
)

// This file writes the strays in lines of text. E is an entry as INDEX@TERM.
//
//   - "closing E": a stray whose sink is being closed.
//   - "ID": a stray that is stored or dropped.
//   - "listed E ID": that stray is known by its last entry.
//   - "refused ID": that stray is dropped.
//
// A new kind of line must have a blank, or the previous release takes it for an ID.

// Lines returns the lines that the record did not understand, and then those of its strays.
func (r Record) Lines() []string {
	lines := slices.Clone(r.unknownLines)
	for _, x := range r.Strays {
		if x.State == Closing {
			lines = append(lines, "closing "+x.End.String())
			continue
		}
		id := r.idInLines(x)
		if !x.IsKnownByID {
			lines = append(lines, fmt.Sprintf("listed %v %s", x.End, id))
		}
		lines = append(lines, id)
		if x.State == Dropped {
			lines = append(lines, "refused "+id)
		}
	}
	return lines
}

// idInLines makes up an ID for a dropped stray if the store has used its ID twice, since the line
// "refused ID" would apply to both snapshots. To a reader, the stray then looks renamed.
func (r Record) idInLines(x Stray) string {
	isAlsoStored := slices.ContainsFunc(r.Strays, func(other Stray) bool { return other.State == Stored && other.ID == x.ID })
	if x.State == Dropped && (x.ID == r.BaseID || isAlsoStored) {
		return x.ID + "~" + x.End.String()
	}
	return x.ID
}

// ParseLines adds the strays that Lines or an earlier release has written.
func (r *Record) ParseLines(lines []string) {
	var ids, refused []string
	for _, line := range lines {
		word, rest, _ := strings.Cut(line, " ")
		endText, id, hasID := strings.Cut(rest, " ")
		end, isEntry := ParseEntry(endText)
		switch {
		case word == "closing" && isEntry && !hasID:
			r.Strays = append(r.Strays, Stray{State: Closing, End: end})
		case word == "listed" && isEntry && hasID:
			r.Strays = append(r.Strays, Stray{State: Stored, ID: id, End: end})
		case strings.HasPrefix(line, "refused "):
			refused = append(refused, rest)
		case line != "":
			ids = append(ids, line)
		}
	}
	for _, id := range ids {
		switch {
		case slices.ContainsFunc(r.Strays, func(x Stray) bool { return x.ID == id }):
		case strings.Contains(id, " ") && !slices.Contains(refused, id):
			r.unknownLines = append(r.unknownLines, id) // see claimLine
		default:
			r.Strays = append(r.Strays, Stray{State: Stored, ID: id, IsKnownByID: true})
		}
	}
	for i, x := range r.Strays {
		if x.State == Stored && slices.Contains(refused, x.ID) {
			r.Strays[i].State = Dropped
		}
	}
}

// claimLine turns an unknown line into a stray if it is the ID of a stored snapshot. Only the store
// can tell an ID with a blank from the line of a later release.
func (r *Record) claimLine(id string) {
	if i := slices.Index(r.unknownLines, id); i >= 0 {
		r.unknownLines = slices.Concat(r.unknownLines[:i], r.unknownLines[i+1:])
		r.Add(Stray{State: Stored, ID: id, IsKnownByID: true})
	}
}

// ParseEntry reads an entry as its String writes it.
func ParseEntry(text string) (e Entry, ok bool) {
	_, err := fmt.Sscanf(text, "%d@%d", &e.Index, &e.Term)
	return e, err == nil && e.String() == text
}

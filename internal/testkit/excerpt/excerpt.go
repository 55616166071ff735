// Package excerpt compares the outputs that the manual shows with those of real commands.
package excerpt

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
)

// A Step is a command of a page, with the output that the page shows for it, if any.
type Step struct {
	Command, Output string
	IsInline        bool // the command stands in a sentence, and not in a block
}

var (
	block         = regexp.MustCompile("(?ms)^ *```(\\w*)\n(.*?)^ *```")
	inlineCommand = regexp.MustCompile("`(raftctl [^`]*)`")
	newStep       = regexp.MustCompile(`(?m)^(\d+\.|#+) `)
)

// Steps returns the steps of a page. A block of type text is the output of the block of type sh
// before it. If a heading or a numbered step begins between the two, it is the output of the last
// raftctl command in the sentences before it.
func Steps(page string) (steps []Step) {
	end := 0
	for _, m := range block.FindAllStringSubmatchIndex(page, -1) {
		before, kind, content := page[end:m[0]], page[m[2]:m[3]], page[m[4]:m[5]]
		end = m[1]
		switch {
		case kind == "sh":
			steps = append(steps, Step{Command: content})
		case kind != "text":
		case newStep.MatchString(before):
			commands := inlineCommand.FindAllStringSubmatch(before, -1)
			steps = append(steps, Step{commands[len(commands)-1][1], content, true})
		default:
			steps[len(steps)-1].Output = content
		}
	}
	return steps
}

// varying matches what differs between two runs: the reason for the last election, paths, IDs,
// addresses, durations, sizes, dates, indexes and terms.
var varying = regexp.MustCompile(`The reason at the time: .*|\S*/[^\s:,]+|damaged-\w+|\b[0-9a-f]{16}\b|\b(n|kv-)\d\b(\.[\w-]+:\d+)?|` +
	`(less than )?\b\d([\d.:-]*\d)?( (ms|s|min|h|bytes|[kMGT]B)\b)?`)

func masked(text string) (lines []string) {
	for line := range strings.Lines(text) {
		if words := strings.Fields(varying.ReplaceAllString(line, "#")); len(words) > 0 {
			lines = append(lines, strings.Join(words, " "))
		}
	}
	return lines
}

// Check returns an error unless the step shows the real output, apart from what varies between two
// runs. That includes the order of the lines, because any server may lead. A line "..." stands for
// any other lines. Of a loop that begins with until, only the last round counts.
func (s Step) Check(output string) error {
	shown, rest := masked(s.Output), masked(output)
	if len(shown) == 0 {
		return nil
	}
	if strings.Contains(s.Command, "until ") && shown[0] != "..." {
		rest = rest[max(0, slices.Index(rest, shown[0])):]
	}
	for _, line := range shown {
		if i := slices.Index(rest, line); i >= 0 {
			rest = slices.Delete(rest, i, i+1)
		} else if line != "..." {
			return fmt.Errorf("the manual shows the line %q for\n%s\nbut the output is\n%s", line, s.Command, output)
		}
	}
	if len(rest) > 0 && !slices.Contains(shown, "...") {
		return fmt.Errorf("the manual lacks the lines %q for\n%s\nwhose output is\n%s", rest, s.Command, output)
	}
	return nil
}

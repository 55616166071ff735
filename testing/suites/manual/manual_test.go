package manual

import (
	"cmp"
	"os"
	"path"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"
)

// This file reads the commands of the manual, and compares their output with what it shows.

const (
	repository = "../../.."
	deployDir  = repository + "/deploy"
	defaultKV  = repository + "/examples/kv"

	// recovery is how long a cluster may take to become healthy again.
	recovery = time.Minute
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func readText(t *testing.T, file string) string {
	t.Helper()
	text, err := os.ReadFile(file)
	must(t, err)
	return string(text)
}

// manualSection returns the text up to the next heading at a link's target in docs/guides.
func manualSection(t *testing.T, target string) string {
	t.Helper()
	page, anchor, _ := strings.Cut(target, "#")
	for section := range strings.SplitSeq(readText(t, path.Join(repository, "docs/guides", page)), "\n##") {
		heading, _, _ := strings.Cut(strings.TrimLeft(section, "# "), "\n")
		if anchor == strings.ReplaceAll(strings.ToLower(heading), " ", "-") {
			return section
		}
	}
	t.Fatalf("the manual has no section %s", target)
	return ""
}

// A block has commands of the manual.
type block struct {
	commands string
	output   string // what the manual says that they print, if it does
}

var (
	fence       = regexp.MustCompile("(?ms)^( *)```(sh|text)(\n.*?)^ *```")
	stepNumber  = regexp.MustCompile(`\n\d+\. `)
	sectionLink = regexp.MustCompile(`\]\(([\w.-]*)(#[\w-]+)\)`)
)

// blocksIn returns the blocks of a text, without their indent.
func blocksIn(text string) (blocks []block) {
	for _, m := range fence.FindAllStringSubmatch(text, -1) {
		content := strings.ReplaceAll(m[3], "\n"+m[1], "\n")
		if m[2] == "sh" {
			blocks = append(blocks, block{commands: content})
		} else {
			blocks[len(blocks)-1].output = content
		}
	}
	return blocks
}

// procedure returns the blocks of a section. A step without commands stands for the section that it
// first links to, except for the block with which that section chooses its example.
func procedure(t *testing.T, target string) []block {
	t.Helper()
	page, _, _ := strings.Cut(target, "#")
	parts := stepNumber.Split(manualSection(t, target), -1)
	blocks := blocksIn(parts[0])
	for _, step := range parts[1:] {
		own := blocksIn(step)
		firstParagraph, _, _ := strings.Cut(step, "\n\n")
		if m := sectionLink.FindStringSubmatch(firstParagraph); len(own) == 0 && m != nil {
			own = slices.DeleteFunc(procedure(t, cmp.Or(m[1], page)+m[2]), func(b block) bool { return strings.HasPrefix(b.commands, "\nnew=") })
		}
		blocks = append(blocks, own...)
	}
	return blocks
}

// variableParts are the parts of an output that differ between runs, each with its replacement.
var variableParts = []struct {
	pattern *regexp.Regexp
	name    string
}{
	{regexp.MustCompile(`(less than )?\b[\d.]+ (µs|ms|s|min)\b`), "DURATION"},
	{regexp.MustCompile(`\d{4}-\d\d-\d\d \d\d:\d\d:\d\d|\w{3} +\d+ \d\d:\d\d:\d\d \d{4}|\d{8}-\d{6}-\d+|@\[[\d.]+\]`), "TIME"},
	{regexp.MustCompile(`\b[\d.]+ (bytes|kB)\b`), "SIZE"},
	{regexp.MustCompile(`\b(entry|term) \d+`), "$1 N"},
	{regexp.MustCompile(`\b[0-9a-f]{16}\b|\b([nr]\d|` + strings.Join([]string{n1, n2, n3, n4, n5}, "|") + `)\b`), "ID"},
	{regexp.MustCompile(`(ID, )+`), "ID, "},
	{regexp.MustCompile(`\b(\d+\.0\.0\.\d+|localhost):\d+`), "ADDRESS"},
	{regexp.MustCompile(`[ \t]+`), " "},
}

// fixedLines returns the lines of an output that are not empty, without their variable parts.
func fixedLines(output string) (lines []string) {
	for _, part := range variableParts {
		output = part.pattern.ReplaceAllString(output, part.name)
	}
	for line := range strings.Lines(output) {
		if line = strings.TrimSpace(line); line != "" {
			lines = append(lines, line)
		}
	}
	return lines
}

// endsAsShown reports whether an output ends with what the manual shows. A last line "..." stands
// for any further lines. Apart from the first line, the order does not matter, and neither does
// the number of like lines, since both depend on the members.
func endsAsShown(output, shown string) bool {
	got, want := fixedLines(output), fixedLines(shown)
	if want[len(want)-1] == "..." {
		return strings.Contains("\n"+strings.Join(got, "\n")+"\n", "\n"+strings.Join(want[:len(want)-1], "\n")+"\n")
	}
	// A list has no first line that could mark its beginning, so all of the output must belong to it.
	if isList := len(want) > 1 && want[0] == want[1]; !isList {
		for len(got) > 0 && (got[0] != want[0] || slices.Contains(got[1:], want[0])) {
			got = got[1:]
		}
	}
	slices.Sort(got)
	slices.Sort(want)
	return slices.Equal(slices.Compact(got), slices.Compact(want))
}

func TestOutputsAreComparedApartFromTimesAndIDs(t *testing.T) {
	const up, down = "up{instance=\"10.0.0.1:8000\"} => 1 @[17.5]\n", "up{instance=\"127.0.0.2:81\"} => 0 @[18]\n"
	for _, c := range []struct {
		output, shown string
		want          bool
	}{
		{"Waiting for n5.\nn5 is a voter.\n", "n4 is a voter.", true},
		{"n4 is a voter.\nIt has failed.\n", "n4 is a voter.", false},
		{"n4 is no voter.\n", "n4 is a voter.", false},
		{"", "n4 is a voter.", false},
		{"Not yet.\nAll is well.\nn1 leads.\n", "All is well.\n...", true},
		{"Not yet.\nn1 leads.\n", "All is well.\n...", false},
		{"n2 less than 1 ms for 1 min\n", "n1 2.4 ms for 116 ms", true},
		{up + up + up, up + up, true},
		{down + up + up, up + up, false},
	} {
		if got := endsAsShown(c.output, c.shown); got != c.want {
			t.Errorf("the output %q matches %q: %v, want %v", c.output, c.shown, got, c.want)
		}
	}
}

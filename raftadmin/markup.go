package raftadmin

import (
	"crypto/rand"
	"regexp"
	"strings"
)

// This file distinguishes the commands in advice from the texts that advice quotes, such as IDs
// and errors. Those texts come from a service or its users, and may contain backquotes too.
//
// In a report's advice, a command is in backquotes, and any other backquote follows a backslash.
// While the advice is being built, commandDelimiter takes the place of a command's backquotes.

// commandDelimiter stands for the backquotes around a command while advice is being built. It is
// random and never leaves the process, so no quoted text can contain it.
var commandDelimiter = rand.Text()

// markCommands replaces the backquotes around the commands in a literal piece of advice with a
// random delimiter. That keeps them apart from backquotes in the IDs and errors that are inserted
// later. A command's arguments must come from shellQuote.
func markCommands(literal string) string { return strings.ReplaceAll(literal, "`", commandDelimiter) }

// finishMarkup gives newly built advice, in place, the form that it has in a report: backquotes
// replace the delimiters around commands, and all other backquotes are escaped.
func finishMarkup(advice []string) {
	finished := strings.NewReplacer("`", escapedBackquote, commandDelimiter, "`")
	for i, line := range advice {
		advice[i] = finished.Replace(line)
	}
}

const escapedBackquote = "\\`"

// markupPattern matches an escaped backquote, or a command in backquotes. Earlier releases escape
// nothing; in their advice, the \B keeps a backquote inside a server's ID from starting or ending a
// command.
var markupPattern = regexp.MustCompile(regexp.QuoteMeta(escapedBackquote) + "|\\B`[^`\\s][^`]*`\\B")

// editCommands rewrites the commands in a report's advice, in place. It replaces each match of
// pattern in a command with the result of edit, which gets the submatches. The text that is matched
// includes the backquotes around the command.
func editCommands(advice []string, pattern *regexp.Regexp, edit func(parts []string) string) {
	for i, line := range advice {
		advice[i] = markupPattern.ReplaceAllStringFunc(line, func(command string) string {
			return pattern.ReplaceAllStringFunc(command, func(match string) string { return edit(pattern.FindStringSubmatch(match)) })
		})
	}
}

// phrase is a piece of one line of advice: either prose or a command.
type phrase struct {
	Text      string
	IsCommand bool
}

// phrasesOf splits each line of a report's advice into prose and commands. In a line, a command is
// in backquotes, and any other backquote is escaped; the phrases have neither markup.
func phrasesOf(advice []string) (lines [][]phrase) {
	prose := func(text string) phrase { return phrase{Text: strings.ReplaceAll(text, escapedBackquote, "`")} }
	for _, line := range advice {
		var phrases []phrase
		done := 0
		for _, at := range markupPattern.FindAllStringIndex(line, -1) {
			if line[at[0]:at[1]] != escapedBackquote {
				phrases, done = append(phrases, prose(line[done:at[0]]), phrase{line[at[0]+1 : at[1]-1], true}), at[1]
			}
		}
		lines = append(lines, append(phrases, prose(line[done:])))
	}
	return lines
}

package raftadmin

import (
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/hashicorp/raft/internal/codec/printable"
)

// This file quotes the arguments of the commands that raftctl suggests.

var shellSafe = regexp.MustCompile(`^[\w./:,@=+-]+$`)

// shellQuote formats an argument of a suggested command so that the operator can paste it into a
// shell. The result contains no control character and no backquote, because a backquote ends a
// command in advice. Such characters are escaped in the form $'…', which bash, zsh and POSIX.1-2024
// understand.
func shellQuote[S ~string](arg S) string {
	switch text := string(arg); {
	case shellSafe.MatchString(text):
		return text
	case printable.Line(text) == text && !strings.Contains(text, "`"):
		return "'" + strings.ReplaceAll(text, "'", `'\''`) + "'"
	}
	quoted := []byte("$'")
	for _, b := range []byte(arg) {
		if b < ' ' || b > '~' || strings.IndexByte("`'\\!", b) >= 0 {
			quoted = fmt.Appendf(quoted, `\%03o`, b)
		} else {
			quoted = append(quoted, b)
		}
	}
	return string(quoted) + "'"
}

// operands quotes the arguments that follow the flags of a suggested command. It puts -- in front
// if an argument begins with a dash.
func operands[S ~string](args ...S) string {
	var quoted []string
	if slices.ContainsFunc(args, func(arg S) bool { return strings.HasPrefix(string(arg), "-") }) {
		quoted = append(quoted, "--")
	}
	for _, arg := range args {
		quoted = append(quoted, shellQuote(arg))
	}
	return strings.Join(quoted, " ")
}

// flagText formats a flag as " -name value", or returns "" if value is empty.
func flagText(name, value string) string {
	if value == "" {
		return ""
	}
	return " -" + name + " " + shellQuote(value)
}

package phrase

import (
	"fmt"
	"strings"
	"unicode"
	"unicode/utf8"
)

// This file escapes characters that could control a terminal or make one text look like
// another.

// PrintableLine returns s with escapes in place of control characters, line breaks, Unicode marks that
// change the text direction, and invalid UTF-8.
func PrintableLine[S ~string](s S) string { return escape(string(s), "") }

// PrintableText is like [PrintableLine], but keeps newlines and tabs. Applied to the output of
// encoding/json, it yields equivalent JSON.
func PrintableText(s string) string { return escape(s, "\n\t") }

func escape(s, kept string) string {
	var b strings.Builder
	for len(s) > 0 {
		r, size := utf8.DecodeRuneInString(s)
		switch {
		case strings.ContainsRune(kept, r):
			b.WriteRune(r)
		case r < ' ' || r == utf8.RuneError && size == 1:
			fmt.Fprintf(&b, `\x%02x`, s[0])
		case unicode.In(r, unicode.Cc, unicode.Zl, unicode.Zp, unicode.Bidi_Control):
			fmt.Fprintf(&b, `\u%04x`, r)
		default:
			b.WriteRune(r)
		}
		s = s[size:]
	}
	return b.String()
}

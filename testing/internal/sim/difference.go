package sim

import (
	"bytes"
	"fmt"
	"sort"
)

// This file formats short failure messages that show where two large values first differ.

// Apart formats two values. Large values are cut down to the region around their first difference.
func Apart(a, b any) (string, string) {
	x, formatX := textOf(a)
	y, formatY := textOf(b)
	if bytes.Equal(x, y) && formatX == "%s" { // as for an empty slice and nil
		x, y = fmt.Appendf(nil, "%#v", a), fmt.Appendf(nil, "%#v", b)
	}
	at := sort.Search(min(len(x), len(y)), func(i int) bool { return !bytes.Equal(x[:i+1], y[:i+1]) })
	return excerpt(x, formatX, at), excerpt(y, formatY, at)
}

// textOf returns the text of a value, and the fmt verb with which to print the text.
func textOf(v any) (text []byte, format string) {
	if b, ok := v.([]byte); ok {
		return b, "%q"
	}
	return fmt.Appendf(nil, "%+v (%T)", v, v), "%s"
}

// excerpt formats the part of text around the offset at, or all of a short text.
func excerpt(text []byte, format string, at int) string {
	const context = 40
	if len(text) <= 2*context {
		return fmt.Sprintf(format, text)
	}
	from, to := max(0, at-context), min(len(text), at+context)
	return fmt.Sprintf("..."+format+"... (%d to %d of %d bytes)", text[from:to], from, to, len(text))
}

// ListsApart describes the first difference between two lists, or returns "" if they are equal.
func ListsApart[T any](a, b []T, equal func(a, b T) bool) string {
	for i := range min(len(a), len(b)) {
		if !equal(a[i], b[i]) {
			x, y := Apart(a[i], b[i])
			return fmt.Sprintf("number %d is %s and %s", i+1, x, y)
		}
	}
	if len(a) != len(b) {
		return fmt.Sprintf("the lists have %d and %d elements, and the shorter is a prefix of the longer", len(a), len(b))
	}
	return ""
}

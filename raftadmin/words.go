package raftadmin

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"
)

// This file formats lists, errors, sizes and durations for use in sentences.

// joinWithAnd formats names as "a, b and c".
func joinWithAnd(names []string) string { return list(names, " and ") }

// joinWithOr formats names as "a, b or c".
func joinWithOr(names []string) string { return list(names, " or ") }

// list joins names with commas, and puts last before the last name.
func list(names []string, last string) string {
	if n := len(names); n > 1 {
		return strings.Join(names[:n-1], ", ") + last + names[n-1]
	}
	return strings.Join(names, "")
}

// joinWithVerb joins names with commas and "and", and appends the singular or plural verb, as in "a
// and b are".
func joinWithVerb(names []string, singular, plural string) string {
	if len(names) == 1 {
		return names[0] + " " + singular
	}
	return joinWithAnd(names) + " " + plural
}

// innermostErrorMessage returns the message of the innermost wrapped error. The wrapping errors
// only repeat addresses that the report already shows.
func innermostErrorMessage(err error) string {
	if err == nil {
		return "no answer"
	}
	if errors.Is(err, context.DeadlineExceeded) {
		return "timed out"
	}
	return innermostCause(err.Error())
}

// innermostCause shortens the text of an error to its innermost cause, which follows the last
// colon. It rewords an error about a certificate's dates.
func innermostCause(text string) string {
	if words := explainDates(text); words != "" {
		return words
	}
	return strings.TrimSpace(text[strings.LastIndex(text, ": ")+1:])
}

// formatBytes formats a size in its largest decimal unit, such as "1.5 kB" or "81 GB".
func formatBytes(bytes int64) string {
	n, units := float64(bytes), []string{"bytes", "kB", "MB", "GB", "TB"}
	for n >= 999.5 && len(units) > 1 {
		n, units = n/1000, units[1:]
	}
	if n < 10 {
		return strings.TrimSuffix(fmt.Sprintf("%.1f", n), ".0") + " " + units[0]
	}
	return fmt.Sprintf("%.0f %s", n, units[0])
}

// formatDuration formats a duration in its largest unit, such as "2.5 ms" or "3 min".
func formatDuration(d time.Duration) string {
	for _, unit := range []struct {
		size time.Duration
		name string
	}{{24 * time.Hour, "days"}, {time.Hour, "h"}, {time.Minute, "min"}, {time.Second, "s"}, {time.Millisecond, "ms"}} {
		switch n := float64(d) / float64(unit.size); {
		case n < 1:
		case n < 10 && d < time.Minute:
			return strings.TrimSuffix(fmt.Sprintf("%.1f", n), ".0") + " " + unit.name
		default:
			return fmt.Sprintf("%.0f %s", n, unit.name)
		}
	}
	return "less than 1 ms"
}

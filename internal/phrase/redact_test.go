package phrase

import (
	"errors"
	"fmt"
	"io"
	"syscall"
	"testing"
)

func TestText(t *testing.T) {
	row := errors.New("row 17")
	for want, err := range map[string]error{
		"EOF":                         io.EOF,
		RedactionNotice:               MarkPrivate(row, nil),
		"restore: " + RedactionNotice: fmt.Errorf("restore: %w", MarkPrivate(errors.New("e"), nil)),
		"restore: EOF; retry":         fmt.Errorf("restore: %w; retry", MarkPrivate(row, io.EOF)),
		RedactionNotice + "\nEOF\n" + RedactionNotice: errors.Join(MarkPrivate(row, nil), io.EOF, MarkPrivate(row, nil)),
		"revealed: row 17":                           fmt.Errorf("revealed: %w", Reveal(MarkPrivate(row, nil))),
		"again: " + RedactionNotice:                  fmt.Errorf("again: %w", RedactError(MarkPrivate(row, nil))),
		syscall.EIO.Error() + "; " + RedactionNotice: MarkPrivate(fmt.Errorf("%w: %w", row, syscall.EIO), nil),
	} {
		if got := RedactError(err); got.Error() != want || RedactedText(err) != want || !errors.Is(got, err) {
			t.Errorf("%q becomes %q, want %q", err, got, want)
		}
	}
	if marked := MarkPrivate(row, nil); marked.Error() != row.Error() || !errors.Is(marked, row) {
		t.Errorf("the service gets %q", marked)
	}
	if RedactError(io.EOF) != io.EOF || RedactError(nil) != nil || MarkPrivate(nil, nil) != nil {
		t.Error("an error without a private part has changed")
	}
}

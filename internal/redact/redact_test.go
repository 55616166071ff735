package redact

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
		"EOF":                               io.EOF,
		Notice:                              Mark(row, nil),
		"restore: " + Notice:                fmt.Errorf("restore: %w", Mark(errors.New("e"), nil)),
		"restore: EOF; retry":               fmt.Errorf("restore: %w; retry", Mark(row, io.EOF)),
		Notice + "\nEOF\n" + Notice:         errors.Join(Mark(row, nil), io.EOF, Mark(row, nil)),
		"revealed: row 17":                  fmt.Errorf("revealed: %w", Reveal(Mark(row, nil))),
		"again: " + Notice:                  fmt.Errorf("again: %w", Error(Mark(row, nil))),
		syscall.EIO.Error() + "; " + Notice: Mark(fmt.Errorf("%w: %w", row, syscall.EIO), nil),
	} {
		if got := Error(err); got.Error() != want || Text(err) != want || !errors.Is(got, err) {
			t.Errorf("%q becomes %q, want %q", err, got, want)
		}
	}
	if marked := Mark(row, nil); marked.Error() != row.Error() || !errors.Is(marked, row) {
		t.Errorf("the service gets %q", marked)
	}
	if Error(io.EOF) != io.EOF || Error(nil) != nil || Mark(nil, nil) != nil {
		t.Error("an error without a private part has changed")
	}
}

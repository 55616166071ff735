package snapdir

import (
	"context"
	"errors"
	"io"
	"strings"
	"testing"
)

// The check runs after all data has been read. If the check fails, the reader returns the check's
// error instead of io.EOF.
func TestCheckAtEnd(t *testing.T) {
	for _, want := range []error{nil, errors.New("the check has failed")} {
		data, err := io.ReadAll(CheckAtEnd(strings.NewReader("state"), func() error { return want }))
		if string(data) != "state" || err != want {
			t.Errorf("read %q with error %v, want all data and error %v", data, err, want)
		}
	}
}

// A reader returns no more data once its context is done.
func TestWithContext(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	counter := NewCounter(WithContext(ctx, strings.NewReader("state")))
	_, before := counter.Read(make([]byte, 2))
	cancel()
	if _, after := counter.Read(make([]byte, 2)); before != nil || after != context.Canceled || counter.Count() != 2 {
		t.Errorf("errors %v and %v with %d bytes read, want nil and %v with 2 bytes", before, after, counter.Count(), context.Canceled)
	}
}

package suite

import (
	"errors"
	"fmt"
)

// Findings collects the errors that a check finds, up to maxFindings. The limit exists because a
// single bug often causes thousands of errors.
type Findings []error

const maxFindings = 20

// Add records an error, unless the limit has been reached.
func (f *Findings) Add(format string, args ...any) {
	if len(*f) < maxFindings {
		*f = append(*f, fmt.Errorf(format, args...))
	}
}

// Err returns all recorded errors as one, or nil if there are none.
func (f Findings) Err() error { return errors.Join(f...) }

package health

import (
	"fmt"
	"strings"
	"time"
)

// starting precedes the duration in the answer of a server that has no status yet. Transports carry
// errors only as text.
const starting = "the server has been loading its state for "

// Starting returns the error with which a server answers while it loads its snapshot and its log.
func Starting(lasted time.Duration) error {
	return fmt.Errorf("%s%v", starting, lasted.Round(time.Millisecond))
}

// IsStarting reports whether an error comes from Starting, and returns its duration.
func IsStarting(err error) (lasted time.Duration, ok bool) {
	if err == nil {
		return 0, false
	}
	_, text, ok := strings.Cut(err.Error(), starting)
	lasted, _ = time.ParseDuration(text) // 0 if a transport has added to the text
	return lasted, ok
}

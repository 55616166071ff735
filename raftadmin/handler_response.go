package raftadmin

import (
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"sync"
	"time"

	"github.com/hashicorp/raft/raftadmin/internal/terminal"
)

// This file writes responses. The ResponseWriter may be any middleware's wrapper, which may be
// unable to flush, or hide the connection.

// serveLine answers with a line of text. Without its content type, a line that begins with an ID
// such as <b> would be taken for HTML.
func serveLine(w http.ResponseWriter, line string) {
	w.Header().Set("Content-Type", "text/plain; charset=utf-8")
	w.Header().Set("X-Content-Type-Options", "nosniff")
	fmt.Fprintln(w, line)
}

// serveError answers with the text of an error. It escapes control characters, because curl prints
// the text to a terminal.
func serveError(w http.ResponseWriter, err error, code int) {
	http.Error(w, terminal.Indented(err), code)
}

// beginJSON sends the header of a report that is yet to be collected. That lets raftctl tell a
// handler that waits for distant members from one that is silent.
func beginJSON(w http.ResponseWriter) {
	w.Header().Set("Content-Type", "application/json")
	w.WriteHeader(http.StatusOK) // a compressor may announce its encoding only here, and not in Flush
	_ = flush(w)                 // if w can't, the header leaves with the report
}

func serveJSON(w http.ResponseWriter, value any) {
	w.Header().Set("Content-Type", "application/json")
	writeJSON(w, value)
}

func writeJSON(w io.Writer, value any) {
	e := json.NewEncoder(terminal.NewWriter(new(sync.Mutex), w))
	e.SetIndent("", "  ")
	e.Encode(value) // encoding fails only if the client has disconnected
}

// flush sends what w has buffered, or returns http.ErrNotSupported. Many wrappers have the method
// Flush, and panic if the writer below them lacks it.
func flush(w http.ResponseWriter) (err error) {
	defer func() {
		switch failure := recover(); failure {
		case nil:
		case http.ErrAbortHandler:
			panic(failure)
		default:
			err = http.ErrNotSupported
		}
	}()
	return http.NewResponseController(w).Flush()
}

// invalidGzip is the header of a gzip member, followed by a block of the reserved type 3. No
// further bytes can make it valid.
const invalidGzip = gzipMagic + "\x08\x00\x00\x00\x00\x00\x00\xff\x07"

// breakOff keeps an incomplete response, whose status 200 is already sent, from looking whole. The
// caller then panics, which aborts the connection unless the service recovers.
//
// A deadline in the past breaks the connection even then, unless a wrapper hides it. If both fail,
// the response ends cleanly. A backup is a series of gzip members, so its beginning would pass
// gzip -t without the invalid member.
func breakOff(w http.ResponseWriter) {
	_, _ = w.Write([]byte(invalidGzip))
	_ = flush(w)
	_ = http.NewResponseController(w).SetWriteDeadline(time.Unix(1, 0))
}

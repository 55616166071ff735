package raftadmin

import (
	"errors"
	"io"
	"net/http"
	"net/url"
)

// This file reads the bodies of requests, which Authorize or a middleware may have read before.

const (
	formType = "application/x-www-form-urlencoded"

	// maxForm is the maximum size in bytes of a posted form, which holds only an ID and an address.
	maxForm = 64 << 10
)

var errBodyConsumed = errors.New("the request's body is missing: if Authorize or a middleware of the service reads it, it must put it back. " +
	"A request that is meant to be empty needs Content-Length: 0")

// announcedBody reads a request's body, and fails with errBodyConsumed if the request has announced
// one of which nothing is left. A chunked body that was empty from the start looks the same.
type announcedBody struct {
	request  *http.Request
	hasBegun bool
}

func (b *announcedBody) Read(p []byte) (int, error) {
	n, err := b.request.Body.Read(p)
	b.hasBegun = b.hasBegun || n > 0
	if !b.hasBegun && b.request.ContentLength != 0 && (err == io.EOF || errors.Is(err, http.ErrBodyReadAfterClose)) {
		err = errBodyConsumed
	}
	return n, err
}

// readFormText returns the text of a posted form, also if the service has already parsed it.
func readFormText(w http.ResponseWriter, r *http.Request) (string, error) {
	body, err := io.ReadAll(http.MaxBytesReader(w, io.NopCloser(&announcedBody{request: r}), maxForm))
	if len(body) == 0 && len(r.PostForm) > 0 {
		return r.PostForm.Encode(), nil
	}
	return string(body), err
}

// readForm parses the body as a form whatever its content type. It avoids Request.ParseForm, which
// treats a JSON body as an empty form. An empty form is a valid request for a leadership transfer,
// so the client's mistake would go unnoticed.
func readForm(w http.ResponseWriter, r *http.Request) (url.Values, error) {
	if r.URL.Query().Has("id") {
		return nil, errors.New("id=ID belongs in the body, not in the URL")
	}
	text, err := readFormText(w, r)
	if err != nil {
		return nil, err
	}
	return url.ParseQuery(text)
}

package main

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"testing"
	"testing/iotest"
	"time"
)

// upload opens a new connection, and sends only the header of a PUT that announces size bytes.
func (n *testNode) upload(size int64, header string) net.Conn {
	n.t.Helper()
	c, err := net.Dial("tcp", n.addr.String())
	if err != nil {
		n.t.Fatal(err)
	}
	n.t.Cleanup(func() { c.Close() })
	c.SetDeadline(time.Now().Add(patience))
	fmt.Fprintf(c, "PUT /kv/upload HTTP/1.1\r\nHost: x\r\nContent-Length: %d\r\n%s\r\n", size, header)
	return c
}

// answer reads an HTTP response from c, and returns its status code.
func (n *testNode) answer(c net.Conn) int {
	n.t.Helper()
	resp, err := http.ReadResponse(bufio.NewReader(c), nil)
	if err != nil {
		n.t.Fatalf("no answer: %v", err)
	}
	resp.Body.Close()
	return resp.StatusCode
}

// A client that announces a large value but doesn't send it does not use up the memory budget for
// other clients' uploads.
func TestAnnouncedUploads(t *testing.T) {
	t.Parallel()
	n := startNode(t)
	conf := n.conf
	uploads := 2 * conf.maxInflight / conf.maxValue
	for range uploads {
		fmt.Fprint(n.upload(conf.maxValue, ""), "x")
	}
	waitFor(t, "the uploads have begun", func() bool { return n.values.used.Load() == uploads })
	if code, text, _ := n.do("PUT", "/kv/a", strings.Repeat("x", int(conf.maxValue))); code != 204 {
		t.Errorf("a write beside the stalled uploads returns %d %s, want 204", code, text)
	}
}

// A client that sends its whole value before it reads the response still receives the refusal,
// instead of a connection reset.
func TestRefusedUploads(t *testing.T) {
	t.Parallel()
	conf := testConfig(t, "n1")
	conf.maxValue, conf.maxInflight = 16<<20, 16<<20
	n := startTestNode(t, conf)
	if !n.values.take(conf.maxInflight / 2) {
		t.Fatal("no room in an empty budget")
	}
	c := n.upload(conf.maxValue, "")
	if _, err := io.CopyN(c, zeros{}, conf.maxValue); err != nil {
		t.Error(err)
	}
	if code := n.answer(c); code != 503 {
		t.Errorf("an upload beyond the budget returns %d, want 503", code)
	}
	// A client that sends Expect: 100-continue is refused before it sends the value.
	if code := n.answer(n.upload(conf.maxValue, "Expect: 100-continue\r\n")); code != 503 {
		t.Errorf("an upload with Expect: 100-continue returns %d, want 503", code)
	}
}

type zeros struct{}

func (zeros) Read(p []byte) (int, error) { clear(p); return len(p), nil }

// readPut returns an error and no command if the upload of the value is interrupted.
func TestReadPut(t *testing.T) {
	for _, broken := range []error{nil, io.ErrUnexpectedEOF, errBusy, &http.MaxBytesError{Limit: 1}} {
		body := io.Reader(strings.NewReader("value"))
		if broken != nil {
			body = io.MultiReader(body, iotest.ErrReader(broken))
		}
		cmd, err := readPut(body, "k")
		if !errors.Is(err, broken) || (cmd == nil) != (broken != nil) {
			t.Errorf("%v: error %v, command %q", broken, err, cmd)
		}
	}
}

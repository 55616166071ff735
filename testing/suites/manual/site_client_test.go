package manual

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"io"
	"net/http"
	"strconv"
	"strings"
	"sync/atomic"
	"time"
)

// This file has the clients of a deployment.

// trustCA makes the client trust what the operator's ca.crt holds now.
func (d *deployment) trustCA() {
	authorities := x509.NewCertPool()
	if !d.hasSecret {
		authorities.AppendCertsFromPEM([]byte(readText(d.t, d.file("ops", "kv-cluster/ca.crt"))))
	}
	d.client = &http.Client{Timeout: recovery, Transport: &http.Transport{TLSClientConfig: &tls.Config{RootCAs: authorities}}}
}

// request returns the answer of a server. The code is 0 if there is none.
func (d *deployment) request(ctx context.Context, method, id, path, body string) (code int, answer string) {
	req, err := http.NewRequestWithContext(ctx, method, d.url(id, path), strings.NewReader(body))
	if err != nil {
		return 0, err.Error()
	}
	resp, err := d.client.Do(req)
	if err != nil {
		return 0, err.Error()
	}
	defer resp.Body.Close()
	text, err := io.ReadAll(resp.Body)
	if err != nil {
		return 0, err.Error()
	}
	return resp.StatusCode, string(text)
}

// has reports whether a server has the write with the number i.
func (d *deployment) has(id string, i int, query string) bool {
	d.t.Helper()
	var code int
	var value string
	d.await("a read on "+id, func() bool {
		code, value = d.request(d.t.Context(), "GET", id, fmt.Sprint("/kv/", i, query), "")
		return code == http.StatusOK || code == http.StatusNotFound
	})
	return value == strconv.Itoa(i)
}

// A writer writes the keys 0, 1, 2 and so on, to each of the first servers in turn.
type writer struct {
	d      *deployment
	next   atomic.Int64 // the key being written
	streak atomic.Int64 // how many writes have succeeded in a row

	// stop ends the writes, and returns which server has acknowledged each key.
	stop func() map[int]string
}

func (d *deployment) startWriter() *writer {
	ctx, cancel := context.WithCancel(d.t.Context())
	acknowledged, done := map[int]string{}, make(chan struct{})
	w := &writer{d: d, stop: func() map[int]string {
		cancel()
		<-done
		return acknowledged
	}}
	go func() {
		defer close(done)
		pace := time.Tick(20 * time.Millisecond)
		for i := 0; ctx.Err() == nil; i++ {
			w.next.Store(int64(i))
			id := firstServers[i%len(firstServers)]
			if code, _ := d.request(ctx, "PUT", id, fmt.Sprint("/kv/", i), strconv.Itoa(i)); code == http.StatusNoContent {
				acknowledged[i] = id
				w.streak.Add(1)
			} else {
				w.streak.Store(0)
			}
			<-pace
		}
	}()
	return w
}

// awaitProgress waits until every server has acknowledged a write that began after the call.
func (w *writer) awaitProgress() {
	w.d.t.Helper()
	w.streak.Store(0)
	w.d.await("writes on all servers", func() bool { return w.streak.Load() > int64(len(firstServers)) })
}

package backupcall

import (
	"bytes"
	"context"
	"errors"
	"io"
	"strings"
	"testing"
	"testing/iotest"
	"testing/synctest"
	"time"
)

// node is a fake Node. Backup writes state as the archive, and RestoreBackup reads len(state) bytes
// into it. Both then return err.
type node struct {
	state []byte
	err   error
	ended chan error
}

func (n *node) Backup(_ context.Context, w io.Writer) error {
	_, err := w.Write(n.state)
	n.ended <- err
	return errors.Join(err, n.err)
}

func (n *node) RestoreBackup(_ context.Context, r io.Reader) error {
	_, err := io.ReadFull(r, n.state)
	n.ended <- err
	return errors.Join(err, n.err)
}

// serve runs test in a synctest bubble, which fails if a transfer leaves a goroutine behind.
func serve(t *testing.T, size int, test func(t *testing.T, n *node, call Caller, stop func())) {
	synctest.Test(t, func(t *testing.T) {
		var s Server
		n, stopping := &node{state: bytes.Repeat([]byte("s"), size), ended: make(chan error, 100)}, make(chan struct{})
		test(t, n, func(_ context.Context, req Request) ([]byte, error) { return s.Serve(n, stopping, req) }, func() { close(stopping) })
		if synctest.Wait(); len(s.transfers) > 0 {
			t.Errorf("%d transfers are left", len(s.transfers))
		}
	})
}

func TestTransfers(t *testing.T) {
	for _, size := range []int{1, pieceSize, 2*pieceSize + 1} {
		serve(t, size, func(t *testing.T, n *node, call Caller, _ func()) {
			var got bytes.Buffer
			if err := Download(t.Context(), call, &got); err != nil || !bytes.Equal(got.Bytes(), n.state) {
				t.Errorf("downloaded %d of %d bytes: %v", got.Len(), size, err)
			}
			padded := strings.Repeat("n", size+2*pieceSize)
			if err := Upload(t.Context(), call, strings.NewReader(padded)); err != nil || string(n.state) != padded[:size] {
				t.Errorf("the upload of %d bytes: %v", size, err)
			}
			if err := Upload(t.Context(), call, strings.NewReader(padded[:size-1])); err == nil {
				t.Error("a short upload has succeeded")
			}
			if err := Upload(t.Context(), call, iotest.ErrReader(io.ErrNoProgress)); err != io.ErrNoProgress {
				t.Errorf("the client can't read: %v", err)
			}
			// Wait for the canceled call, which reads n.err, before changing that field.
			synctest.Wait()
			n.err = io.ErrUnexpectedEOF
			if err := Download(t.Context(), call, io.Discard); !errors.Is(err, n.err) {
				t.Errorf("the backup fails at its end: %v", err)
			}
			if err := Upload(t.Context(), call, strings.NewReader(padded)); !errors.Is(err, n.err) {
				t.Errorf("the restore fails: %v", err)
			}
		})
	}
}

// If a client abandons a transfer, the transfer ends after maxSilence or when the node stops. It
// then no longer counts toward maxTransfers.
func TestAbandonedTransfers(t *testing.T) {
	serve(t, 3*pieceSize, func(t *testing.T, n *node, call Caller, stop func()) {
		begin := func(number uint64) error {
			_, err := call(t.Context(), Request{Transfer: number, Step: []Step{BeginBackup, BeginRestore}[number%2]})
			return err
		}
		for number := range uint64(maxTransfers + 1) {
			if err := begin(number); (err == nil) != (number < maxTransfers) {
				t.Errorf("transfer %d: %v", number, err)
			}
		}
		time.Sleep(maxSilence - time.Second)
		if _, err := call(t.Context(), Request{Step: Pull}); err != nil {
			t.Error(err)
		}
		time.Sleep(2 * time.Second)
		if synctest.Wait(); len(n.ended) != maxTransfers-1 {
			t.Errorf("%d calls have ended", len(n.ended))
		}
		if _, err := call(t.Context(), Request{Transfer: 2, Step: Pull}); err != errUnknown {
			t.Errorf("a late request: %v", err)
		}
		if err := begin(1); err != nil {
			t.Error(err)
		}
		stop()
		for range maxTransfers + 1 {
			if <-n.ended == nil {
				t.Error("an abandoned call has seen no error")
			}
		}
	})
}

func TestWrongSteps(t *testing.T) {
	serve(t, 1, func(t *testing.T, _ *node, call Caller, _ func()) {
		for _, steps := range [][2]Step{{BeginBackup, Push}, {BeginBackup, Finish}, {BeginRestore, Pull}, {BeginRestore, Push}, {BeginRestore, 99}} {
			_, begun := call(t.Context(), Request{Step: steps[0]})
			if _, err := call(t.Context(), Request{Step: steps[1]}); begun != nil || err == nil {
				t.Errorf("the steps %v: %v, %v", steps, begun, err)
			}
		}
	})
}

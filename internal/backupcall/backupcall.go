// Package backupcall carries backups over the Raft port, for raftctl.
//
// An archive travels in pieces, each in a Forward request of its own, so the transports need no
// stream for it. The client picks a random number to identify the transfer, and sends one request
// at a time:
//
//	backup:   BeginBackup, then Pull until the answer is empty
//	restore:  BeginRestore, then Push for each piece, then Finish
//
// Cancel aborts a backup or a restore. No request is repeated: any failure ends the transfer.
package backupcall

import (
	"context"
	"io"
	"math/rand/v2"
	"time"
)

// Step says what a [Request] asks for.
type Step uint64

const (
	BeginBackup Step = iota + 1
	Pull
	BeginRestore
	Push
	Finish
	Cancel
)

// Request is one step of a transfer.
type Request struct {
	Transfer uint64
	Step     Step
	Data     [][]byte // for the step Push, the next piece of the archive
}

const (
	pieceSize = 512 << 10

	// cancelTimeout is how long a client tries to tell the server that it has given up.
	cancelTimeout = time.Second
)

// Caller sends a request to a server, and returns the piece of the archive that the response
// carries, if any.
type Caller func(context.Context, Request) ([]byte, error)

// Download asks a server to make a backup, and writes the archive to w.
func Download(ctx context.Context, call Caller, w io.Writer) (err error) {
	transfer := rand.Uint64()
	defer cancelAfter(ctx, call, transfer, &err)
	_, err = call(ctx, Request{Transfer: transfer, Step: BeginBackup})
	for err == nil {
		var piece []byte
		if piece, err = call(ctx, Request{Transfer: transfer, Step: Pull}); err != nil || len(piece) == 0 {
			break
		}
		_, err = w.Write(piece)
	}
	return err
}

// Upload asks a leader to restore the archive in r, and waits for the result.
func Upload(ctx context.Context, call Caller, r io.Reader) (err error) {
	transfer := rand.Uint64()
	defer cancelAfter(ctx, call, transfer, &err)
	_, err = call(ctx, Request{Transfer: transfer, Step: BeginRestore})
	for err == nil {
		var piece []byte
		if piece, err = nextPiece(r); err != nil {
			break
		}
		if len(piece) == 0 {
			_, err = call(ctx, Request{Transfer: transfer, Step: Finish})
			break
		}
		_, err = call(ctx, Request{Transfer: transfer, Step: Push, Data: [][]byte{piece}})
	}
	return err
}

// cancelAfter tells the server to cancel a transfer if *err is not nil.
func cancelAfter(ctx context.Context, call Caller, transfer uint64, err *error) {
	if *err != nil {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), cancelTimeout)
		defer cancel()
		// If this fails, the server still ends the transfer after maxSilence.
		_, _ = call(ctx, Request{Transfer: transfer, Step: Cancel})
	}
}

// nextPiece reads the next piece of a backup archive from r. The piece is empty only at the end of
// the archive.
func nextPiece(r io.Reader) (piece []byte, err error) {
	piece = make([]byte, 0, pieceSize)
	for len(piece) < pieceSize && err == nil {
		var n int
		n, err = r.Read(piece[len(piece):pieceSize])
		piece = piece[:len(piece)+n]
	}
	if err == io.EOF {
		err = nil
	}
	return piece, err
}

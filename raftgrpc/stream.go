package raftgrpc

import (
	"context"
	"errors"
	"io"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	"github.com/hashicorp/raft/internal/pacing"
)

// This file is the client side of streaming calls. A stream has no overall deadline; each send and
// receive has its own timeout.

// stream is an outgoing gRPC stream.
type stream struct {
	grpc.ClientStream
	t   *Transport
	to  destination
	ctx context.Context // canceled, with the cause, when the stream ends
	end context.CancelCauseFunc
}

// openStream starts a streaming gRPC call over c and returns its stream, which the caller must end.
func (t *Transport) openStream(c *conn, method *grpc.StreamDesc) (*stream, error) {
	s := &stream{t: t, to: destination{t: t, id: c.id}}
	s.ctx, s.end = context.WithCancelCause(c.open)
	err := s.within(t.timeout, func() (err error) {
		s.ClientStream, err = c.NewStream(s.ctx, method, pathOf(method.StreamName), s.to.options()...)
		return err
	})
	if err != nil {
		s.end(err)
		return nil, err
	}
	return s, nil
}

var errNoProgress = errors.New("timed out: the server has neither read nor sent any data")

// within runs step, and ends the stream if step takes longer than timeout. 0 means no timeout.
func (s *stream) within(timeout time.Duration, step func() error) error {
	if timeout > 0 {
		defer time.AfterFunc(timeout, func() { s.end(errNoProgress) }).Stop()
	}
	err := step()
	if err != nil && s.ctx.Err() != nil {
		return context.Cause(s.ctx)
	}
	return err
}

// timeoutFor returns the timeout for a request: one call timeout for each pieceSize bytes, so that
// a slow link is not mistaken for a dead one.
func (t *Transport) timeoutFor(req proto.Message) time.Duration {
	return pacing.Times(t.timeout, int64(1+proto.Size(req)/pieceSize))
}

// send sends a message within timeout. If the peer has already ended the call, send returns true,
// and the caller then calls receive to learn why.
func (s *stream) send(m message, timeout time.Duration) (answered bool, err error) {
	err = s.within(timeout, func() error { return s.SendMsg(m) })
	if err == io.EOF {
		return true, nil
	}
	return false, err
}

// receive reads the next response from the stream into m within timeout. With WithTLSServerIDs it
// checks the sender's ID against the certificate.
func (s *stream) receive(m message, timeout time.Duration) error {
	if err := s.within(timeout, func() error { return s.RecvMsg(m) }); err != nil {
		return err
	}
	return s.to.check(m)
}

// exchange sends a request and waits for its answer. After an error the stream must not be used
// again.
func (s *stream) exchange(req, answer message) error {
	err := s.within(s.t.timeoutFor(req), func() error {
		if err := s.SendMsg(req); err != nil && err != io.EOF {
			return err
		}
		return s.RecvMsg(answer)
	})
	if err == nil {
		err = s.to.check(answer)
	}
	if err != nil {
		s.end(err)
	}
	return err
}

// appendByStream performs one AppendEntries over a stream that the connection keeps open. Most of
// these requests are heartbeats, which would take twice as long as unary calls.
func (t *Transport) appendByStream(c *conn, req, answer message) (err error) {
	s := c.appends
	if s == nil || s.ctx.Err() != nil {
		if s, err = t.openStream(c, pipelineMethod); err != nil {
			return err
		}
	}
	c.appends = s
	return s.exchange(req, answer) // an error cancels s.ctx, so the next call opens a new stream
}

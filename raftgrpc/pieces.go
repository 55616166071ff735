package raftgrpc

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/raftgrpc/internal/wire"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
)

// This file splits and reassembles data that exceeds gRPC's message limit: snapshots, and requests
// with large entries or commands.

// These are the sizes in bytes of the pieces in which large requests and snapshots are sent. Larger
// pieces are faster, but each must arrive within the timeout. Snapshot pieces are smaller because
// the leader may throttle a snapshot: a large piece could then take longer than minStall, after
// which the receiver may give up.
const (
	pieceSize         = 256 << 10
	snapshotPieceSize = 64 << 10
)

// sendPieces sends the size bytes of data in pieces of len(piece), and closes the sending side of
// the stream. A piece whose read failed is not sent.
func (s *stream) sendPieces(kind *wire.Kind[wire.Data], piece []byte, data io.Reader, size int64) error {
	for {
		n, err := fill(piece, data)
		if err != nil && err != io.EOF {
			return fmt.Errorf("read the data to send: %w", err)
		}
		if n > 0 {
			size -= int64(n)
			answered, err := s.send(kind.Message(&wire.Data{Bytes: piece[:n], Remaining: size}), s.t.timeout)
			if err != nil || answered {
				return err
			}
		}
		if err == io.EOF {
			return s.CloseSend()
		}
	}
}

// fill reads until buf is full or the reader fails.
func fill(buf []byte, r io.Reader) (n int, err error) {
	for n < len(buf) && err == nil {
		var more int
		more, err = r.Read(buf[n:])
		n += more
	}
	return n, err
}

// minStall is the lower bound of a receiver's timeout for the next chunk of a snapshot or large
// request.
const minStall = 10 * time.Second

// receiveWithin reads the next chunk from an incoming stream, and calls end if none arrives within
// the timeout t.stall. end must make the call's handler return, which is the only way to interrupt
// RecvMsg.
func (t *Transport) receiveWithin(s grpc.ServerStream, piece proto.Message, end func()) error {
	defer time.AfterFunc(t.stall, end).Stop()
	return s.RecvMsg(piece)
}

// pieceReader is an io.Reader over a snapshot or large request that arrives in pieces on a gRPC
// stream. It ends the call if the next piece takes too long.
type pieceReader struct {
	t      *Transport
	ctx    context.Context // the context of the gRPC call
	end    context.CancelFunc
	stream grpc.ServerStream
	piece  *wire.Message[wire.Data]
	rest   []byte // unread bytes of the current piece
}

func newPieceReader(t *Transport, s grpc.ServerStream, kind *wire.Kind[wire.Data]) *pieceReader {
	ctx, end := context.WithCancel(s.Context())
	return &pieceReader{t: t, ctx: ctx, end: end, stream: s, piece: kind.Message(new(wire.Data))}
}

func (r *pieceReader) Read(p []byte) (int, error) {
	for len(r.rest) == 0 {
		if err := r.t.receiveWithin(r.stream, r.piece, r.end); err != nil {
			return 0, err
		}
		r.rest = r.piece.Body.Bytes
	}
	n := copy(p, r.rest)
	r.rest = r.rest[n:]
	return n, nil
}

// appendEntries sends a request over c and waits for the response. A request above the server's
// message limit is sent in pieces, or whole if the server does not support pieces.
func (t *Transport) appendEntries(c *conn, args *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse) error {
	req, answer := wire.AppendEntriesRequest.Message(args), wire.AppendEntriesResponse.Message(resp)
	if proto.Size(req) <= t.limits.of(c.addr) {
		if err := t.appendByStream(c, req, answer); !t.limits.learn(c.addr, err) {
			return err
		}
	}
	err := t.exchangeInPieces(context.Background(), c, piecesMethod, req, answer, t.timeout)
	if status.Code(err) != codes.Unimplemented {
		return err
	}
	err = t.invoke(c, "AppendEntries", req, answer)
	if status.Code(err) == codes.ResourceExhausted {
		return fmt.Errorf("%w: to send entries this large, set grpc.MaxRecvMsgSize on the receiving grpc.Server", err)
	}
	return err
}

// exchangeInPieces sends a request in pieces. If the server refuses a piece for its size, the
// request is sent once more in smaller pieces. exchangeInPieces waits for the response until ctx is
// done or timeout expires; 0 means no timeout. The error has the code Unimplemented if the server
// lacks the method.
func (t *Transport) exchangeInPieces(ctx context.Context, c *conn, method *grpc.StreamDesc, req, answer message, timeout time.Duration) error {
	whole, err := proto.Marshal(req)
	if err != nil {
		return err
	}
	exchange := func() (isUnhandled bool, _ error) {
		s, err := t.openStream(c, method)
		if err != nil {
			return false, err
		}
		defer s.end(nil)
		defer context.AfterFunc(ctx, func() { s.end(ctx.Err()) })()
		piece := t.limits.piece(c.addr, pieceSize)
		if err = s.sendPieces(wire.RequestPiece, piece, bytes.NewReader(whole), int64(len(whole))); err == nil {
			err = s.receive(answer, timeout)
		}
		if _, _, isTooLarge := sizesIn(err); !isTooLarge {
			return false, err
		}
		header, _ := s.Header() // a failed call may have none
		return t.limits.judge(c.addr, min(len(piece), len(whole))+maxPieceOverhead, reply{header, s.Trailer()}, err)
	}
	isUnhandled, err := exchange()
	if isUnhandled {
		_, err = exchange()
	}
	return err
}

const (
	// Upper bounds on the encoding overhead of an entry, a request and a piece.
	maxEntryOverhead   = 64
	maxRequestOverhead = 16 << 10
	maxPieceOverhead   = 64

	// maxRequest is the maximum size in bytes of a request that arrives in pieces. It fits one
	// entry of the maximum size.
	maxRequest = raft.MaxEntrySize + maxEntryOverhead + maxRequestOverhead

	// maxPieces limits the total bytes of all requests that are being reassembled from pieces. A
	// request that holds at least half of these bytes may continue beyond the limit; otherwise a
	// very large request could never complete.
	maxPieces = 64 << 20
)

// inPieces returns the descriptor, with its handler, of a streaming gRPC method that receives one
// large request in chunks and answers it.
func inPieces[Request, Response any](name string, requests *wire.Kind[Request], responses *wire.Kind[Response]) *grpc.StreamDesc {
	handle := func(srv any, s grpc.ServerStream) error {
		t := srv.(*Transport)
		if _, err := t.caller(s.Context()); err != nil {
			return err // refuse before buffering anything
		}
		r := newPieceReader(t, s, wire.RequestPiece)
		defer r.end()
		var resp proto.Message
		answered := make(chan error, 1)
		t.workers.run(func() {
			var err error
			resp, err = answerPieces(r, requests, responses)
			answered <- err
		})
		select {
		case err := <-answered:
			if err != nil {
				return err
			}
			return s.SendMsg(resp)
		case <-r.ctx.Done():
			return status.FromContextError(r.ctx.Err()).Err()
		}
	}
	return &grpc.StreamDesc{StreamName: name, ClientStreams: true, Handler: relayPanics(handle)}
}

// answerPieces reassembles a request from its chunks, passes it to the Raft node, and returns the
// response.
func answerPieces[Request, Response any](r *pieceReader, requests *wire.Kind[Request], responses *wire.Kind[Response]) (proto.Message, error) {
	whole, err := r.t.collect(r)
	defer func() { r.t.pieces.Add(-int64(len(whole))) }()
	if err != nil {
		return nil, err
	}
	req := requests.Message(new(Request))
	if err := proto.Unmarshal(whole, req); err != nil {
		return nil, err
	}
	return r.t.exchange(r.ctx, req, nil, responses)
}

// collect reads all chunks of a large request into one buffer, within the memory limits. It adds
// len(whole) to t.pieces, even on error; the caller must subtract it.
func (t *Transport) collect(r io.Reader) (whole []byte, err error) {
	piece := make([]byte, pieceSize)
	for err == nil {
		var n int
		n, err = r.Read(piece)
		whole = append(whole, piece[:n]...)
		if full := t.countPiece(n, len(whole)); full != nil {
			return whole, full
		}
	}
	if err == io.EOF {
		err = nil
	}
	return whole, err
}

// countPiece adds n received bytes to t.pieces, the total held for reassembling large requests.
// request is the size so far of the request to which the bytes belong. countPiece fails if that
// size or the total exceeds its limit.
func (t *Transport) countPiece(n, request int) error {
	// Exempt a request that holds at least half of the total, because it might otherwise never
	// complete.
	if all := t.pieces.Add(int64(n)); all > maxPieces && all > 2*int64(request) {
		return status.Error(codes.ResourceExhausted, "this server has reached its memory limit while receiving other large requests; try again")
	}
	if request > maxRequest {
		return status.Error(codes.ResourceExhausted, "the request is larger than raft.MaxEntrySize allows")
	}
	return nil
}

// receiveChunked reassembles the next request of a chunked pipeline.
func (p *receivedPipeline) receiveChunked(req proto.Message) error {
	var whole []byte
	defer func() { p.t.pieces.Add(-int64(len(whole))) }()
	chunk := wire.RequestPiece.Message(new(wire.Data))
	err := p.stream.RecvMsg(chunk)
	for ; err == nil; err = p.t.receiveWithin(p.stream, chunk, p.end) {
		whole = append(whole, chunk.Body.Bytes...)
		if err := p.t.countPiece(len(chunk.Body.Bytes), len(whole)); err != nil {
			return err
		}
		if chunk.Body.Remaining <= 0 {
			return proto.Unmarshal(whole, req)
		}
	}
	return err
}

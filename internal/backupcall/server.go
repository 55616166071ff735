package backupcall

import (
	"context"
	"errors"
	"fmt"
	"io"
	"sync"
	"time"
)

const (
	// maxTransfers limits the transfers of one node. Each holds a snapshot and some megabytes of
	// memory.
	maxTransfers = 4

	// maxSilence is how long a server waits for a client's next request. It includes the time to
	// transmit one piece.
	maxSilence = time.Minute
)

// Node is the part of *raft.Raft that makes and restores backups.
type Node interface {
	Backup(context.Context, io.Writer) error
	RestoreBackup(context.Context, io.Reader) error
}

// Server holds the transfers of one node. The zero value is ready for use.
type Server struct {
	mu        sync.Mutex
	transfers map[uint64]*transfer
}

// transfer is a running call of the Node's Backup or RestoreBackup. The archive passes through a
// pipe.
type transfer struct {
	begun  Step
	r      *io.PipeReader
	w      *io.PipeWriter
	cancel context.CancelCauseFunc

	// silent is the timeout for the client's next request; stopped while one is being served.
	silent *time.Timer

	done chan struct{} // closed when the call has returned
	err  error         // the result of the call
}

var (
	errUnknown  = errors.New("the server knows no such transfer: the server has restarted, or timed out waiting for the next request")
	errSilent   = fmt.Errorf("raftctl has sent no request for %v", maxSilence)
	errCanceled = errors.New("raftctl has canceled the transfer")
	errStopped  = errors.New("the server is shutting down")
)

// Serve answers one request of a backup or restore, and blocks until the node has done that step.
// The transfer is aborted when the channel stopping is closed.
func (s *Server) Serve(node Node, stopping <-chan struct{}, req Request) (piece []byte, err error) {
	if req.Step == BeginBackup || req.Step == BeginRestore {
		return nil, s.begin(node, stopping, req)
	}
	s.mu.Lock()
	t := s.transfers[req.Transfer]
	s.mu.Unlock()
	if t == nil {
		return nil, errUnknown
	}
	t.silent.Stop()
	isOver := true
	switch {
	case req.Step == Cancel:
	case req.Step == Pull && t.begun == BeginBackup:
		piece, err = nextPiece(t.r)
		isOver = len(piece) == 0
	case req.Step == Push && t.begun == BeginRestore && len(req.Data) == 1:
		if _, closed := t.w.Write(req.Data[0]); closed != nil {
			// Nil if the restore succeeded, and the unread rest of the archive was only padding.
			err = t.wait()
		}
		isOver = false
	case req.Step == Finish && t.begun == BeginRestore:
		_ = t.w.Close() // can't fail
		err = t.wait()
	default:
		err = fmt.Errorf("step %d does not belong to this transfer", req.Step)
	}
	if isOver || err != nil {
		s.end(req.Transfer, t, errCanceled)
	} else {
		t.silent.Reset(maxSilence)
	}
	return piece, err
}

func (s *Server) begin(node Node, stopping <-chan struct{}, req Request) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.transfers) >= maxTransfers || s.transfers[req.Transfer] != nil {
		return fmt.Errorf("the server is busy with %d backups or restores: try again in a minute", len(s.transfers))
	}
	ctx, cancel := context.WithCancelCause(context.Background())
	t := &transfer{begun: req.Step, cancel: cancel, done: make(chan struct{})}
	t.r, t.w = io.Pipe()
	t.silent = time.AfterFunc(maxSilence, func() { s.end(req.Transfer, t, errSilent) })
	if s.transfers == nil {
		s.transfers = map[uint64]*transfer{}
	}
	s.transfers[req.Transfer] = t
	go t.run(ctx, node)
	go func() {
		select {
		case <-stopping:
			s.end(req.Transfer, t, errStopped)
		case <-ctx.Done():
		}
		// Never fails; unblocks both the reader and the writer of the pipe.
		_ = t.w.CloseWithError(context.Cause(ctx))
	}()
	return nil
}

func (t *transfer) run(ctx context.Context, node Node) {
	defer close(t.done)
	if t.begun == BeginBackup {
		t.err = node.Backup(ctx, t.w)
		_ = t.w.CloseWithError(t.err)
	} else {
		t.err = node.RestoreBackup(ctx, t.r)
		_ = t.r.Close()
	}
}

func (t *transfer) wait() error {
	<-t.done
	return t.err
}

// end forgets a transfer, and cancels its call of Backup or RestoreBackup if that call is still
// running.
func (s *Server) end(number uint64, t *transfer, cause error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.transfers[number] == t {
		delete(s.transfers, number)
	}
	t.silent.Stop()
	t.cancel(cause)
}

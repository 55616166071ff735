package rafttest

import (
	"errors"
	"io"
)

var errSenderGone = errors.New("the sender of the snapshot has gone")

// snapshotStream gives the receiver of an InstallSnapshot request access to the sender's reader.
// Reads block while the link is cut or stalled, and fail once the sender's call has returned.
type snapshotStream struct {
	net  *Network
	link link
	data io.Reader

	reading chan struct{} // a semaphore, held while the sender's reader is in use
	failed  chan error    // receives the first error of the sender's reader
	ended   chan struct{} // closed when the sender's InstallSnapshot call returns
}

func newSnapshotStream(n *Network, l link, data io.Reader) *snapshotStream {
	return &snapshotStream{
		net: n, link: l, data: data,
		reading: make(chan struct{}, 1), failed: make(chan error, 1), ended: make(chan struct{}),
	}
}

func (s *snapshotStream) Read(p []byte) (int, error) {
	if !s.await() {
		return 0, errSenderGone
	}
	select {
	case s.reading <- struct{}{}:
	case <-s.ended:
		return 0, errSenderGone
	}
	defer func() { <-s.reading }()
	select {
	case <-s.ended:
		return 0, errSenderGone
	default:
		return s.read(p)
	}
}

// read gets the next bytes of the snapshot from the sender's reader. An error also ends the
// sender's call.
func (s *snapshotStream) read(p []byte) (int, error) {
	n, err := s.data.Read(p)
	if err != nil && err != io.EOF {
		select {
		case s.failed <- err:
		default:
		}
	}
	return n, err
}

// await waits until the link can carry data, and returns false if the sender's call ends first. A
// read that finds the link cut never resumes, because lost data is not retransmitted.
func (s *snapshotStream) await() bool {
	for {
		moves := s.obstacle()
		if moves == nil {
			return true
		}
		select {
		case <-moves:
		case <-s.ended:
			return false
		}
	}
}

// obstacle returns nil if the link can carry snapshot data now, or else a channel to wait on. For a
// stalled link the channel is closed when the stall ends; for a cut link it is never closed.
func (s *snapshotStream) obstacle() <-chan struct{} {
	f := s.net.lock()
	defer f.mu.Unlock()
	if f.cuts[s.link] {
		return make(chan struct{})
	}
	if st := f.stalled(s.link); st != nil {
		return st.resumed
	}
	return nil
}

// failures returns the channel that receives the first error of the sender's reader. It returns nil
// if s is nil.
func (s *snapshotStream) failures() <-chan error {
	if s == nil {
		return nil
	}
	return s.failed
}

// end makes blocked and future reads fail, and waits until the sender's reader is no longer in use.
func (s *snapshotStream) end() {
	close(s.ended)
	s.reading <- struct{}{}
}

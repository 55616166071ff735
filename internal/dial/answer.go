package dial

import "time"

// This file decides when an answer drops its connection. A host name may have led to the wrong
// server for a moment, and only a new dial resolves it again.

// Answer describes the answer to a request. What is unknown or does not matter stays empty.
type Answer struct {
	AskedID, AskedAddr string // the server that was asked; the address counts only without an ID
	ID, Addr           []byte // the server that has answered
	IsRefusal          bool
}

// Verdict says where a connection leads. Only a Plausible connection gets further requests.
type Verdict uint8

const (
	Plausible Verdict = iota // nothing speaks against the connection
	Doubtful                 // it may lead to another service or cluster
	Wrong                    // it leads to another server
)

// Judge returns the verdict on a connection that was dialed at the given time, and has brought this
// answer. A refusal does not prove who has sent it. The right server may refuse too, so a young
// connection stays.
func (a Answer) Judge(dialedAt time.Time) Verdict {
	switch {
	case a.AskedID != "" && len(a.ID) > 0 && string(a.ID) != a.AskedID,
		a.AskedID == "" && string(a.Addr) != a.AskedAddr:
		return Wrong
	case a.IsRefusal && time.Since(dialedAt) > 10*time.Second:
		return Doubtful
	}
	return Plausible
}

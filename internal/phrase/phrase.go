// Package phrase handles text that people and other processes write or read: the words of errors,
// printable names, redacted causes, and files that are edited by hand.
package phrase

import (
	"regexp"
	"strings"
)

// This file has the words by which one process recognizes an error of another. Transports and
// statuses carry errors only as text, and the previous release writes and reads these words too.
//
// A writer builds its error around a phrase, and a reader turns the text into a value where it
// arrives. testing/house lists the readers.

const (
	// OtherCluster is in every error that refuses a server of another cluster.
	OtherCluster = "belongs to another cluster"

	// NotAdmitted ends the error of a server that waits to be added to a cluster.
	NotAdmitted = "no cluster has taken it in"

	// StaysNonvoter ends the error of AddServer for a read replica.
	StaysNonvoter = "is a non-voter, because it runs with JoinAsNonvoter"

	// NoBatch is the error with which a host refuses any other request to its group for heartbeats.
	NoBatch = "the request is no batch of heartbeats"

	// StoreFailed begins the text of a raft.StoreError.
	StoreFailed = "raft: store: "

	// RestoreFailed precedes a snapshot's ID and the cause, in hashicorp/raft too.
	RestoreFailed = "failed to restore snapshot "

	// HandshakeFailed follows "A and B " in the report of a server A that can't connect to B.
	HandshakeFailed = "do not accept each other's certificates: "

	// NoCommonSecret follows the two ends of a handshake that has failed for want of a secret.
	NoCommonSecret = "have no secret in common"

	// RunsPlain ends the report of a failed handshake, after ": B ", if the server B has no TLS.
	RunsPlain = "runs without TLS"

	// TLSOnly is the answer to a request in plaintext.
	TLSOnly = "this server takes connections with TLS only"

	// OpenBesideSecret begins the notice of a server that has a secret, and accepts plaintext too.
	OpenBesideSecret = "the Raft port is open to anyone despite the secret"
)

// Hidden stands for a secret in a text.
const Hidden = "[hidden]"

// IsOtherCluster reports whether a text is or quotes the refusal of a server of another cluster.
func IsOtherCluster(text string) bool { return strings.Contains(text, OtherCluster) }

// IsOtherSecret reports whether a text is or quotes the failure of a handshake for want of a secret.
func IsOtherSecret(text string) bool { return strings.Contains(text, NoCommonSecret) }

// IsTLSOnly reports whether a text is or quotes the refusal of a request in plaintext.
func IsTLSOnly(text string) bool { return strings.Contains(text, TLSOnly) }

// IsOpenBesideSecret reports whether a text is or quotes the notice OpenBesideSecret.
func IsOpenBesideSecret(text string) bool { return strings.Contains(text, OpenBesideSecret) }

var runsPlain = regexp.MustCompile(`^.*: (.+) ` + RunsPlain + `$`)

// PlainServer returns the ID of the server without TLS in the report of a failed handshake, or ""
// if the handshake has failed for another reason.
func PlainServer(text string) string {
	if m := runsPlain.FindStringSubmatch(text); m != nil {
		return m[1]
	}
	return ""
}

// HasAddedReplica reports whether AddServer has added a read replica, and so has given it no vote.
func HasAddedReplica(err error) bool { return strings.Contains(err.Error(), StaysNonvoter) }

var restoreFailed = regexp.MustCompile(`(?s)^.*?` + RestoreFailed + `.*?: `)

// UpToRestoreCause returns what precedes the cause in a failure to restore a snapshot, or "" if the
// text is of another failure.
func UpToRestoreCause(text string) string { return restoreFailed.FindString(text) }

var handshakeEnds = regexp.MustCompile(`^(.+?) and (.+?) ` + HandshakeFailed)

// HandshakeEnds returns the IDs in a server's report of a failed handshake, or "" for any other
// text.
func HandshakeEnds(text string) (caller, called string) {
	if m := handshakeEnds.FindStringSubmatch(text); m != nil {
		return m[1], m[2]
	}
	return "", ""
}

// Package msgpack reads and writes the subset of msgpack used by log entries and messages, without
// reflection. It writes the same bytes as github.com/hashicorp/go-msgpack with hashicorp/raft's
// settings: strings and byte slices both use the "raw" formats of the old specification (never str
// 8 or bin), unsigned integers use the shortest format, and signed integers use the signed formats.
// It accepts everything that go-msgpack accepts for the same fields.
//
// The Append functions extend a buffer and return it; lengths must be below 2^32. [Bytes] decodes
// from a byte slice and [Stream] from a connection. The files logentry and serverlist encode
// entries and lists of servers. The package does not depend on any Raft type.
package msgpack

// Package msgpack reads and writes the subset of msgpack used by log entries and messages, without
// reflection. It writes the same bytes as github.com/hashicorp/go-msgpack with hashicorp/raft's settings: the
// raw family for both strings and byte slices (never str 8 or bin), the shortest form for unsigned integers,
// and signed forms for signed ones. It accepts everything that go-msgpack accepts for the same fields.
//
// The Append functions extend a buffer and return it; lengths must be below 2^32. [Bytes] decodes from a byte
// slice and [Stream] from a connection. The package does not depend on any Raft type.
package msgpack

package clusterid

import (
	"encoding/binary"
	"slices"
)

// Servers is a set of server IDs in its encoded form: each ID after its length as a uvarint, in
// sorted order. Equal sets are equal strings.
type Servers string

// ServersOf returns the set of the given server IDs.
func ServersOf(ids []string) Servers {
	var b []byte
	for _, id := range slices.Compact(slices.Sorted(slices.Values(ids))) {
		b = append(binary.AppendUvarint(b, uint64(len(id))), id...)
	}
	return Servers(b)
}

// IDs returns the server IDs in the set. If the encoding is damaged, it returns those before the
// damage.
func (s Servers) IDs() (ids []string) {
	for b := []byte(s); len(b) > 0; {
		length, n := binary.Uvarint(b)
		if n <= 0 || length > uint64(len(b)-n) {
			break
		}
		ids, b = append(ids, string(b[n:n+int(length)])), b[n+int(length):]
	}
	return ids
}

// EncodeRecall returns the value of a request's field Recall: the former ID as a big-endian number
// of 8 bytes, and then the recalled servers. It returns nil if the record has no former ID.
func (r Record) EncodeRecall() []byte {
	if r.Recovery.Former == 0 {
		return nil
	}
	return append(binary.BigEndian.AppendUint64(nil, uint64(r.Recovery.Former)), r.Recalled...)
}

// DecodeRecall parses the result of [Record.EncodeRecall]. ok is false if b has no valid ID.
func DecodeRecall(b []byte) (former ID, recalled Servers, ok bool) {
	if len(b) < 8 {
		return 0, "", false
	}
	former = Tag(binary.BigEndian.Uint64(b)).Bound()
	return former, Servers(b[8:]), former != 0
}

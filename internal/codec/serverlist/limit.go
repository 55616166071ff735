// Package serverlist reads JSON lists of servers, and enforces the size limits of a Raft
// configuration.
package serverlist

import (
	"encoding/json"
	"fmt"

	"github.com/hashicorp/raft/internal/codec/msgpack"
)

// CheckCount returns an error if a configuration with this many servers would be too large to
// decode.
func CheckCount(servers int) error {
	if servers > msgpack.MaxListed {
		return fmt.Errorf("a configuration has at most %d servers, and this one has %d", msgpack.MaxListed, servers)
	}
	return nil
}

// Counted is a placeholder for a JSON array of servers. Decoding into it only checks the number of
// servers, and stores none.
type Counted struct{}

func (*Counted) UnmarshalJSON(text []byte) error {
	var servers []skipped
	if err := json.Unmarshal(text, &servers); err != nil {
		return err
	}
	return CheckCount(len(servers))
}

// skipped is a type into which any JSON value can be decoded. The value is discarded.
type skipped struct{}

func (*skipped) UnmarshalJSON([]byte) error { return nil }

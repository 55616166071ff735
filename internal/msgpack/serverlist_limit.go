package msgpack

import (
	"encoding/json"
	"fmt"
)

// This file reads JSON lists of servers, and enforces the size limits of a Raft
// configuration.

// CheckServerCount returns an error if a configuration with this many servers would be too large to
// decode.
func CheckServerCount(servers int) error {
	if servers > MaxListed {
		return fmt.Errorf("a configuration has at most %d servers, and this one has %d", MaxListed, servers)
	}
	return nil
}

// CountedServers is a placeholder for a JSON array of servers. Decoding into it only checks the number of
// servers, and stores none.
type CountedServers struct{}

func (*CountedServers) UnmarshalJSON(text []byte) error {
	var servers []skipped
	if err := json.Unmarshal(text, &servers); err != nil {
		return err
	}
	return CheckServerCount(len(servers))
}

// skipped is a type into which any JSON value can be decoded. The value is discarded.
type skipped struct{}

func (*skipped) UnmarshalJSON([]byte) error { return nil }

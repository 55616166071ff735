package raft

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/hashicorp/raft/internal/handwritten"
)

// This file reads the configuration files that operators write by hand for [RecoverCluster]. They are written
// under pressure and with any editor, so several encodings are accepted and errors name the line.

// ReadPeersJSON reads a configuration from a file in the legacy form, a JSON array
// of addresses. All servers are voters and their IDs are their addresses, as with
// protocol versions below 3.
func ReadPeersJSON(path string) (Configuration, error) {
	return readServers(path, `an address, like "10.0.0.1:8300"`, func(address ServerAddress) Server { return Server{Voter, ServerID(address), address} })
}

// ReadConfigJSON reads a configuration from a file that holds a JSON array of
// objects:
//
//	[
//	  {"id": "node-a", "address": "10.0.0.1:8300"},
//	  {"id": "node-b", "address": "10.0.0.2:8300", "non_voter": true}
//	]
//
// IDs and addresses are taken as they are written, since only the service and its transport know their form.
func ReadConfigJSON(path string) (Configuration, error) {
	type server struct {
		ID       ServerID      `json:"id"`
		Address  ServerAddress `json:"address"`
		NonVoter bool          `json:"non_voter"`
	}
	return readServers(path, `an object, like {"id": "node-a", "address": "10.0.0.1:8300"}`, func(s server) Server {
		if s.NonVoter {
			return Server{Nonvoter, s.ID, s.Address}
		}
		return Server{Voter, s.ID, s.Address}
	})
}

// readServers parses the first JSON value in a file as an array of servers. Errors include the line number, and
// quote form as the expected shape of an element.
func readServers[T any](path, form string, server func(T) Server) (Configuration, error) {
	text, err := handwritten.ReadFile(path)
	if err != nil {
		return Configuration{}, err
	}
	at := func(offset int64, err error) error {
		line := 1 + bytes.Count(text[:min(int(offset), len(text))], []byte("\n"))
		return fmt.Errorf("%s, line %d: %w", path, line, err)
	}
	var elements []json.RawMessage
	d := json.NewDecoder(bytes.NewReader(text))
	if err := d.Decode(&elements); err != nil {
		offset := offsetOf(err, int64(len(text)))
		return Configuration{}, at(offset, explainSyntax(err, text, offset, form))
	}
	var c Configuration
	begins := make([]int64, len(elements))
	for i, e := range elements {
		if i > 0 {
			begins[i] = begins[i-1] + int64(len(elements[i-1]))
		}
		begins[i] += int64(bytes.Index(text[begins[i]:], e))
		var v T
		if err := json.Unmarshal(e, &v); err != nil {
			return Configuration{}, at(begins[i]+offsetOf(err, 0), fmt.Errorf("%w: each server is %s", err, form))
		}
		if name := repeatedKey(e); name != "" {
			return Configuration{}, at(begins[i], fmt.Errorf("one server has %q twice: is a }, { missing between two servers?", name))
		}
		if name := mistypedSuffrage(e); name != "" {
			return Configuration{}, at(begins[i], fmt.Errorf("%q means nothing, and the server would get a vote: write \"non_voter\": true", name))
		}
		c.Servers = append(c.Servers, server(v))
	}
	// hashicorp/raft ignores what follows the array. That stays so, unless it looks like more servers.
	if more := bytes.IndexAny(text[d.InputOffset():], `{"`); more >= 0 {
		return Configuration{}, at(d.InputOffset()+int64(more), errors.New("this follows the closing ] and would be left out: put all servers in one array"))
	}
	if err := checkNewConfiguration(c); err != nil {
		if i := firstWrong(c.Servers); i < len(elements) {
			return Configuration{}, at(begins[i], explain(err, elements[i]))
		}
		return Configuration{}, fmt.Errorf("%s: %w", path, err)
	}
	return c, nil
}

// firstWrong returns the index of the first server that is invalid or duplicates an earlier one, or
// len(servers) if there is none.
func firstWrong(servers []Server) int {
	c := Configuration{[]Server{{Voter, "another server", "another address"}}} // a dummy voter, so that no prefix fails for lack of one
	for i, s := range servers {
		c.Servers = append(c.Servers, s)
		if checkNewConfiguration(c) != nil {
			return i
		}
	}
	return len(servers)
}

// repeatedKey returns a key that a server's JSON object has twice, or "". Decoding would keep only the last value.
func repeatedKey(element json.RawMessage) string {
	d := json.NewDecoder(bytes.NewReader(element))
	if open, _ := d.Token(); open != json.Delim('{') {
		return ""
	}
	for seen := map[string]bool{}; d.More(); {
		token, _ := d.Token()
		name, _ := token.(string)
		if name = strings.ToLower(name); seen[name] && slices.Contains(serverKeys, name) {
			return name
		}
		seen[name] = true
		if d.Decode(new(json.RawMessage)) != nil {
			break
		}
	}
	return ""
}

// serverKeys are the keys that ReadConfigJSON reads from a server's JSON object.
var serverKeys = []string{"id", "address", "non_voter"}

// mistypedSuffrage returns a key in a server's JSON object that is meant to deny it a vote but is not non_voter, or "".
// That is a misspelling, or what a [Server] or a [Member] prints.
func mistypedSuffrage(element json.RawMessage) string {
	var fields map[string]any
	if json.Unmarshal(element, &fields) != nil {
		return ""
	}
	mistyped := ""
	for name, value := range fields {
		switch key, text := plainWord(name), plainWord(fmt.Sprint(value)); {
		case strings.EqualFold(name, "non_voter"):
			if value == true {
				return ""
			}
		case key == "nonvoter", key == "voter" && text == "false", key == "suffrage" && (text == "nonvoter" || text == "1"):
			mistyped = max(mistyped, name)
		}
	}
	return mistyped
}

// plainWord returns s in lower case and without separators.
func plainWord(s string) string {
	return strings.NewReplacer("-", "", "_", "").Replace(strings.ToLower(s))
}

// offsetOf returns the byte offset of a JSON decoding error, or unknown if the error has none.
func offsetOf(err error, unknown int64) int64 {
	var syntax *json.SyntaxError
	var value *json.UnmarshalTypeError
	switch {
	case errors.As(err, &syntax):
		return syntax.Offset
	case errors.As(err, &value):
		return value.Offset
	default:
		return unknown
	}
}

// explainSyntax adds a likely cause to the error of a file that is no JSON array. offset is just behind the place.
func explainSyntax(err error, text []byte, offset int64, form string) error {
	if !errors.As(err, new(*json.SyntaxError)) {
		return fmt.Errorf("the file must be an array in [ and ], and each server %s: %w", form, err)
	}
	if r, _ := utf8.DecodeRune(text[max(offset-1, 0):]); r >= utf8.RuneSelf {
		return fmt.Errorf("%w: it has %#U; use plain quotes and spaces", err, r)
	}
	return err
}

// explain adds to err the unknown keys in a server's JSON object, since one of them may be a typo.
func explain(err error, element json.RawMessage) error {
	var fields map[string]any
	if json.Unmarshal(element, &fields) != nil {
		return err
	}
	var unknown []string
	for name := range fields {
		if !slices.Contains(serverKeys, strings.ToLower(name)) {
			unknown = append(unknown, fmt.Sprintf("%q", name))
		}
	}
	if len(unknown) == 0 {
		return err
	}
	slices.Sort(unknown)
	return fmt.Errorf("%w; the names are id, address and non_voter, and it has %s", err, strings.Join(unknown, ", "))
}

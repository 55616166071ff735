package msgpack

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/hashicorp/raft/internal/phrase"
)

// This file reads the files that operators write by hand for raft.RecoverCluster. Operators write
// them during an outage, with whatever editor is at hand. So several text encodings are accepted,
// and errors include the line number.

// maxElement limits the size in bytes of one server's JSON object. The limit is needed because
// finding a mistake in an object takes many times as much memory as the object's text.
const maxElement = 256 << 10

// ReadServers parses the first JSON value in a file as an array of servers. form describes the
// expected format of one element, for use in error messages.
//
// check validates the servers. Along with an error, check must return the position of the first
// invalid server in the array. If no single server is to blame, check must return the length of the
// array instead.
func ReadServers[T any](path, form string, check func([]T) (wrong int, err error)) error {
	text, err := phrase.ReadHandwritten(path)
	if err != nil {
		return err
	}
	at := func(offset int64, err error) error {
		line := 1 + bytes.Count(text[:min(int(offset), len(text))], []byte("\n"))
		return fmt.Errorf("%s, line %d: %w", path, line, err)
	}
	var counted []skipped
	d := json.NewDecoder(bytes.NewReader(text))
	if err := d.Decode(&counted); err != nil {
		offset := offsetOf(err, int64(len(text)))
		if _, ok := errors.AsType[*json.UnmarshalTypeError](err); ok {
			// A Decoder counts this offset from the start of the value, not of the text.
			offset = int64(len(text) - len(bytes.TrimLeft(text, " \t\r\n")))
		}
		return at(offset, explainSyntax(err, text, offset, form))
	}
	if err := CheckServerCount(len(counted)); err != nil {
		return fmt.Errorf("%s: %w", path, err)
	}
	var elements []json.RawMessage
	_ = json.Unmarshal(text[:d.InputOffset()], &elements) // the text is known to be an array
	servers, begins := make([]T, len(elements)), make([]int64, len(elements))
	for i, e := range elements {
		if i > 0 {
			begins[i] = begins[i-1] + int64(len(elements[i-1]))
		}
		begins[i] += int64(bytes.Index(text[begins[i]:], e))
		if len(e) > maxElement {
			return at(begins[i], fmt.Errorf("a server's JSON object has %d bytes, but at most %d are allowed", len(e), maxElement))
		}
		if err := json.Unmarshal(e, &servers[i]); err != nil {
			return at(begins[i]+offsetOf(err, 0), fmt.Errorf("%w: each server must be %s", err, form))
		}
		if name := repeatedKey(e); name != "" {
			return at(begins[i], fmt.Errorf("one server has %q twice: check for a missing \"}, {\" between two servers", name))
		}
		if name := mistypedSuffrage(e); name != "" {
			return at(begins[i], fmt.Errorf("%q is not a known key, so the server would become a voter; for a non-voter, write \"non_voter\": true", name))
		}
	}
	// hashicorp/raft ignores any text after the array. So does this function, unless the text looks
	// like more servers.
	if more := bytes.IndexAny(text[d.InputOffset():], `{"`); more >= 0 {
		return at(d.InputOffset()+int64(more), errors.New("the text after the closing ] would be ignored: put all servers in one array"))
	}
	switch i, err := check(servers); {
	case err == nil:
		return nil
	case i < len(elements):
		return at(begins[i], explain(err, elements[i]))
	default:
		return fmt.Errorf("%s: %w", path, err)
	}
}

// repeatedKey returns a key that a server's JSON object has twice, or "". Decoding would keep only
// the last value.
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

// serverKeys are the keys that raft.ReadConfigJSON reads from a server's JSON object.
var serverKeys = []string{"id", "address", "non_voter"}

// mistypedSuffrage returns a key of a server's JSON object that was apparently meant to make the
// server a non-voter, but has no effect. It returns "" if there is no such key. The key may be a
// misspelling of non_voter, or may have been copied from a printed raft.Server or raft.Member.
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

// offsetOf returns the offset of the last byte that was read before a JSON decoding error. If the
// error has no offset, it returns the argument unknown.
func offsetOf(err error, unknown int64) int64 {
	if syntax, ok := errors.AsType[*json.SyntaxError](err); ok {
		return max(syntax.Offset-1, 0)
	}
	if value, ok := errors.AsType[*json.UnmarshalTypeError](err); ok {
		return max(value.Offset-1, 0)
	}
	return unknown
}

// explainSyntax adds a likely cause to the error for a file that is not a JSON array. offset is the
// position of the syntax error.
func explainSyntax(err error, text []byte, offset int64, form string) error {
	if !errors.As(err, new(*json.SyntaxError)) {
		return fmt.Errorf("the file must be an array of servers, and each server must be %s: %w", form, err)
	}
	if at, r := firstStrayCharacter(text); at >= 0 && at <= offset {
		return fmt.Errorf("%w: the file contains the non-ASCII character %#U; use plain quotes and spaces", err, r)
	}
	return err
}

// firstStrayCharacter returns the first non-ASCII character outside of the strings of a JSON text,
// and its offset. The offset is -1 if there is no such character.
func firstStrayCharacter(text []byte) (offset int64, r rune) {
	inString, isEscaped := false, false
	for at, r := range string(text) {
		switch {
		case r >= utf8.RuneSelf && (!inString || isEscaped):
			return int64(at), r
		case r == '"' && !isEscaped:
			inString = !inString
		}
		isEscaped = r == '\\' && !isEscaped
	}
	return -1, 0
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
	return fmt.Errorf("%w; the valid keys are id, address and non_voter, but this server has %s", err, strings.Join(unknown, ", "))
}

package snapdir

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"hash/crc32"
	"slices"
	"strings"
	"unicode/utf8"
)

// This file encodes and decodes meta.json.
//
// The format is that of hashicorp/raft plus a final field, which hashicorp/raft ignores: a checksum
// of all preceding bytes. Without it a flipped bit could silently change the cluster's membership
// or the snapshot's term.

// Meta describes a snapshot, as raft.SnapshotMeta does. Its fields, including nested ones, have the
// same names and order as in meta.json.
type Meta struct {
	Version            int
	ID                 string
	Index, Term        uint64
	Peers              []byte
	Configuration      Configuration
	ConfigurationIndex uint64
	Size               int64
}

// Configuration is the membership at a snapshot's last entry.
type Configuration struct{ Servers []Server }

// Server is one member of a Configuration.
type Server struct {
	Suffrage    int
	ID, Address string
}

// Members converts a Configuration to and from its encoding in the log.
type Members struct {
	Encode func(Configuration) []byte
	Decode func([]byte) (Configuration, error)
}

// maxVersion is the latest version of the metadata.
const maxVersion = 1

// NewID returns the ID of a snapshot created at msec, in milliseconds since 1970.
func NewID(term, index uint64, msec int64) string {
	return fmt.Sprintf("%d-%d-%d", term, index, msec)
}

// Compare orders two snapshots of one store by term, then index, then creation time. The result is
// positive if m is newer.
func (m *Meta) Compare(o *Meta) int {
	// IDs end with the creation time: compare it as a number.
	return cmp.Or(cmp.Compare(m.Term, o.Term), cmp.Compare(m.Index, o.Index), cmp.Compare(len(m.ID), len(o.ID)), strings.Compare(m.ID, o.ID))
}

// metaFile is the content of meta.json. The order of the fields is that of
// the file.
type metaFile struct {
	Meta
	CRC []byte // checksum of the snapshot's state file

	// Members is the configuration in its log encoding. It is set only if an ID or address is not
	// valid UTF-8, which JSON would alter.
	Members []byte `json:",omitempty"`
}

// metaSum is the text that introduces the checksum, the final field of meta.json.
const metaSum = `,"MetaCRC":`

var metaTable = crc32.MakeTable(crc32.Castagnoli)

func encodeMeta(meta *metaFile, members Members) ([]byte, error) {
	m := *meta
	if slices.ContainsFunc(m.Configuration.Servers, func(s Server) bool {
		return !utf8.ValidString(s.ID) || !utf8.ValidString(s.Address)
	}) {
		m.Members = members.Encode(m.Configuration)
	}
	b, err := json.Marshal(&m)
	if err != nil {
		return nil, err
	}
	b = bytes.TrimSuffix(b, []byte("}"))
	return fmt.Appendf(b, "%s%d}\n", metaSum, crc32.Checksum(b, metaTable)), nil
}

var errMetaDamaged = errors.New(metaName + " is damaged")

// decodeMeta decodes a snapshot's metadata. name is the name of the snapshot's directory.
// decodeMeta fails if the ID, term or index in the metadata does not match that name. So misplaced
// or damaged metadata cannot make a snapshot pass for another one, or for one of a later term.
func decodeMeta(b []byte, name string, members Members) (*metaFile, error) {
	var m struct {
		metaFile
		MetaCRC *uint32
	}
	if err := json.NewDecoder(bytes.NewReader(b)).Decode(&m); err != nil {
		return nil, fmt.Errorf("%w: %w", errMetaDamaged, err)
	}
	switch {
	case m.MetaCRC != nil:
		if end := bytes.LastIndex(b, []byte(metaSum)); end < 0 || crc32.Checksum(b[:end], metaTable) != *m.MetaCRC {
			return nil, fmt.Errorf("%w: its checksum is wrong", errMetaDamaged)
		}
	case !hasAllFields(b, &m.metaFile):
		return nil, fmt.Errorf("%w: a field is missing", errMetaDamaged)
	}
	if m.Version < 0 || m.Version > maxVersion {
		return nil, fmt.Errorf("unsupported snapshot version %d", m.Version)
	}
	if m.ID != name {
		return nil, fmt.Errorf("the metadata belongs to another snapshot, %q", m.ID)
	}
	if !strings.HasPrefix(name, fmt.Sprintf("%d-%d-", m.Term, m.Index)) || m.ConfigurationIndex > m.Index {
		return nil, fmt.Errorf("%w: term %d, index %d and configuration index %d contradict each other or the directory's name", errMetaDamaged, m.Term, m.Index, m.ConfigurationIndex)
	}
	if len(m.Members) > 0 {
		c, err := members.Decode(m.Members)
		if err != nil {
			return nil, fmt.Errorf("%w: %w", errMetaDamaged, err)
		}
		m.Configuration, m.Members = c, nil
	}
	return &m.metaFile, nil
}

// hasAllFields reports whether the JSON in b has every field that the encoding of m has. It is used
// for metadata without a checksum, where a damaged field name would otherwise go unnoticed. Version
// 0, written by early releases of hashicorp/raft, has fewer fields.
func hasAllFields(b []byte, m *metaFile) bool {
	if m.Version == 0 {
		return len(m.Configuration.Servers) == 0
	}
	written, err := json.Marshal(m)
	var got, want any
	// Cannot fail: the caller has decoded b already.
	_ = json.NewDecoder(bytes.NewReader(b)).Decode(&got)
	return err == nil && json.Unmarshal(written, &want) == nil && covers(got, want)
}

// covers reports whether the decoded JSON value got has every key that want has, recursively.
func covers(got, want any) bool {
	switch want := want.(type) {
	case map[string]any:
		fields, _ := got.(map[string]any)
		for name, value := range want {
			if field, ok := fields[name]; !ok || !covers(field, value) {
				return false
			}
		}
	case []any:
		items, _ := got.([]any)
		for i := range want {
			if i >= len(items) || !covers(items[i], want[i]) {
				return false
			}
		}
	}
	return true
}

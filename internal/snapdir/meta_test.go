package snapdir

import (
	"reflect"
	"regexp"
	"slices"
	"testing"
)

var someMeta = metaFile{Meta{Version: 1, ID: "2-41-1700000000000", Index: 41, Term: 2, Peers: []byte("peers"),
	Configuration: Configuration{Servers: []Server{{0, "a", "addr-a"}, {1, "b", "addr-b"}}}, ConfigurationIndex: 3, Size: 9},
	[]byte("checksum"), nil}

// A flipped bit anywhere in a snapshot's metadata is either detected or has no effect on the
// decoded values.
func TestSnapshotMetadataWithAFlippedBit(t *testing.T) {
	whole, err := encodeMeta(&someMeta, Members{})
	must(t, err)
	if got, err := decodeMeta(whole, someMeta.ID, Members{}); err != nil || !reflect.DeepEqual(got, &someMeta) {
		t.Fatalf("%s is read as %+v, %v", whole, got, err)
	}
	for i := range 8 * len(whole) {
		b := slices.Clone(whole)
		b[i/8] ^= 1 << (i % 8)
		if got, err := decodeMeta(b, someMeta.ID, Members{}); err == nil && !reflect.DeepEqual(got, &someMeta) {
			t.Errorf("%s is read as %+v", b, got)
		}
	}
}

// Metadata written by hashicorp/raft has no checksum. decodeMeta still detects a damaged field
// name, and a term or index that contradicts the directory's name.
func TestSnapshotMetadataWithoutChecksum(t *testing.T) {
	whole, err := encodeMeta(&someMeta, Members{})
	must(t, err)
	whole = regexp.MustCompile(`,"MetaCRC":\d+`).ReplaceAll(whole, nil)
	if got, err := decodeMeta(whole, someMeta.ID, Members{}); err != nil || !reflect.DeepEqual(got, &someMeta) {
		t.Fatalf("%s is read as %+v, %v", whole, got, err)
	}
	for _, at := range regexp.MustCompile(`"\w+":|"(Term|Index)":\d+`).FindAllIndex(whole, -1) {
		for i := 8 * at[0]; i < 8*at[1]; i++ {
			b := slices.Clone(whole)
			b[i/8] ^= 1 << (i % 8)
			if got, err := decodeMeta(b, someMeta.ID, Members{}); err == nil && !reflect.DeepEqual(got, &someMeta) {
				t.Errorf("%s is read as %+v", b, got)
			}
		}
	}
}

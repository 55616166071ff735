package clusterid

import (
	"errors"
	"fmt"
	"hash/crc64"
	"slices"

	"github.com/hashicorp/raft/internal/phrase"
)

// This file tells whether two servers' logs belong to the same cluster, by comparing the
// checksums of a sample of their entries (R33). The comparison needs no cluster ID, so it also
// works with servers that have none.

// Landmark holds the index, term and checksum of a log entry. With term 0 it holds the index and
// checksum of a configuration.
type Landmark struct{ Index, Term, Sum uint64 }

var table = crc64.MakeTable(crc64.ECMA)

// LandmarkOf returns the Mark (index, term and checksum) of a log entry or a configuration with the given
// data.
func LandmarkOf(index, term uint64, data []byte) Landmark {
	return Landmark{index, term, crc64.Checksum(data, table)}
}

const (
	// Dense is how many of the newest log entries a sample includes without gaps. Before those
	// entries the sample thins out: each sampled entry is twice as far from the end of the log as
	// the previous one.
	DenseLandmarks = 32

	// MaxBytes limits how many bytes of entries are read for one sample.
	MaxLandmarkBytes = 1 << 20
)

// SampleLog returns a sample of a log as a flat list of numbers: the Mark (index, term and checksum)
// of a configuration, and then the Marks of some entries up to the index last, newest first. read
// returns the Mark and the size of the entry at an index, or false if that entry is missing or
// unreadable.
func SampleLog(configuration Landmark, last uint64, read func(index uint64) (m Landmark, size int, ok bool)) []uint64 {
	numbers := []uint64{configuration.Index, configuration.Term, configuration.Sum}
	total := 0
	for back := uint64(0); back < last && total < MaxLandmarkBytes; {
		if m, size, ok := read(last - back); ok {
			numbers = append(numbers, m.Index, m.Term, m.Sum)
			total += size
		}
		if back < DenseLandmarks {
			back++
		} else {
			back *= 2
		}
	}
	return numbers
}

// ParseLandmarks splits the result of Sample into marks. It ignores an incomplete mark at the end.
func ParseLandmarks(numbers []uint64) (marks []Landmark) {
	for n := range slices.Chunk(numbers, 3) {
		if len(n) == 3 {
			marks = append(marks, Landmark{n[0], n[1], n[2]})
		}
	}
	return marks
}

// ErrForeignLog reports that another server's log has an entry with the same index and term as a
// local entry, but different data.
var ErrForeignLog = errors.New("the server's log " + phrase.OtherCluster)

// Recognize returns an error unless a sample of another server's log shows that the log belongs to
// this cluster (R33). theirs is the sample, entry reads the local log, last is the local log's last
// index, and configurations are the marks of the locally known configurations.
//
// Within a cluster, index and term identify an entry, and logs that share an entry are equal up to
// it. So one shared entry is proof enough. The first entry of a log is an exception, since any
// server can be bootstrapped the same way. If the local log has compacted all the sampled entries,
// it is enough that the sampled configuration is in configurations.
func Recognize(theirs []Landmark, entry func(index uint64) (m Landmark, size int, ok bool), configurations []Landmark, last uint64) error {
	shared, compared, configured := false, false, false
	newest := uint64(0)
	for _, mark := range theirs {
		if mark.Term == 0 {
			configured = mark.Index > 0 && slices.Contains(configurations, mark)
			continue
		}
		newest = max(newest, mark.Index)
		ours, _, ok := entry(mark.Index)
		compared = compared || ok
		if !ok || ours.Term != mark.Term || ours.Index != mark.Index {
			continue
		}
		if ours.Sum != mark.Sum {
			return fmt.Errorf("%w: entry %d@%d differs from the local entry with that index and term", ErrForeignLog, mark.Index, mark.Term)
		}
		shared = shared || mark.Index > 1 || last <= 1
	}
	switch {
	case shared || !compared && configured && newest != 1:
		return nil
	case newest <= 1:
		return errors.New("the server's log is empty")
	default:
		return errors.New("the server's log shares no entry with this cluster's, or is too old to be compared")
	}
}

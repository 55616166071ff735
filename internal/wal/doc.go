// Package wal keeps a directory of append-only segment files. Package raftwal builds the log of one
// node on it, and package sharedlog that of many groups. Those packages define what records mean.
// This package makes records durable, distinguishes a write torn by a crash from corruption, and
// stops writing when the disk fails.
//
// # Format
//
// Numbers are little-endian, checksums are CRC-32C. A segment begins with a [Header]:
//
//	0   magic                                            8 bytes
//	8   number, as in the name of the file               8
//	16  random salt                                      8
//	24  end of the previous segment, 0 if there is none  8
//	32  checksum                                         4, and 4 of padding
//
// Records follow, the first of [KindState]. A record is a [Head] and a body, padded to a multiple
// of 8 bytes:
//
//	0   checksum of the head, seeded with salt and offset  4 bytes
//	4   Kind, flags                                        1 each, and 2 of padding
//	8   Length, Sum                                        4 each
//	16  Index, First, Commit                               8 each
//	40  salt of the segment                                8
//
// # Crashes
//
// A segment gets its name only when its first record is durable, and each record is durable before
// the next is written. So a crash can tear only the last record of the last segment. After the
// fsync of each record, the log's end is written to the file [MarkName], called the mark; see
// mark.go. An invalid record counts as damage if a valid record follows it, or if the next segment
// or the mark shows that the segment ends later. Open fails on damage, unless the caller can
// confine the damage to part of its data (see mend.go).
//
// # Hard links
//
// A file that has another name when the log is opened is never changed, so that a copy made with
// cp -al stays whole. Such a segment is neither continued, truncated nor reused, and such a mark is
// replaced. Open removes all temporary files, so those are always the log's own.
//
// A link that is made later keeps a segment from being reused, and the mark from naming a segment
// that the copy lacks. Such a copy still receives the records of the segment that is being written,
// because a check for each record would slow all writes. It also shares the files that reserve
// space, which hold no data, and which a full disk needs to truncate.
package wal

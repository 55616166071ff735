// Package wal keeps a directory of append-only segment files. Package raftwal builds the log of one node on it, and
// package sharedlog that of many groups. They define what records mean; this package makes records durable, tells a
// crash from damage, and stops writing when the disk fails.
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
// Records follow, the first of [KindState]. A record is a [Head] and a body, padded to a multiple of 8 bytes:
//
//	0   checksum of the head, seeded with salt and offset  4 bytes
//	4   Kind, flags                                        1 each, and 2 of padding
//	8   Length, Sum                                        4 each
//	16  Index, First, Commit                               8 each
//	40  salt of the segment                                8
//
// # Crashes
//
// A segment gets its name only when its first record is durable, and each record is durable before the next is written.
// So a crash can tear only the last record of the last segment. An invalid record is damage if a valid one follows it,
// or if the next segment or the mark says that the segment ends later. The mark is the file [MarkName], which is
// overwritten after the fsync of each record; see mark.go. Open fails on damage, unless the log can limit the damage to
// some of its data (mend.go).
package wal

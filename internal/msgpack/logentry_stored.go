package msgpack

import (
	"encoding/binary"
	"errors"
	"hash/crc32"
)

// This file defines the form of an entry in a database: its wire encoding, followed by a checksum.
//
// bbolt and LMDB have no checksums for values, so a flipped bit would be applied to the FSM or
// replicated. hashicorp/raft ignores the checksum, because go-msgpack stops after one value.
// Entries that hashicorp/raft has written have no checksum and are accepted unchecked.

const (
	sumMark = 0xc1 // a byte that starts no msgpack value

	// SumSize is the size of the checksum after an entry, including sumMark.
	SumSize = 5
)

var sumTable = crc32.MakeTable(crc32.Castagnoli)

// AppendStored appends the encoding of e, see [LogEntry.Append], and its checksum.
func (e *LogEntry[Type]) AppendStored(b []byte, newTime bool) []byte {
	from := len(b)
	b = e.Append(b, newTime)
	sum := crc32.Checksum(b[from:], sumTable)
	return binary.BigEndian.AppendUint32(append(b, sumMark), sum)
}

// ErrWrongSum is returned for an entry that does not match its checksum.
var ErrWrongSum = errors.New("its checksum is wrong")

// checkSum returns ErrWrongSum unless sum is empty or is the stored checksum of the encoded log
// entry.
func checkSum(entry, sum []byte) error {
	if len(sum) == 0 || len(sum) == SumSize && sum[0] == sumMark && binary.BigEndian.Uint32(sum[1:]) == crc32.Checksum(entry, sumTable) {
		return nil
	}
	return ErrWrongSum
}

// DecodeStored decodes b into e and verifies the checksum. Afterwards e may alias b. Like
// go-msgpack, DecodeStored accepts fields in any order, integers of any width, and an array instead
// of the map. It leaves missing fields zero and skips unknown ones. After an error e is undefined.
func (e *LogEntry[Type]) DecodeStored(b []byte) error {
	*e = LogEntry[Type]{}
	d := NewBytes(b)
	if !e.decodeWritten(d) {
		*e, d = LogEntry[Type]{}, NewBytes(b)
		if err := e.decodeAny(d); err != nil {
			return err
		}
	}
	end := len(b) - d.Len()
	return checkSum(b[:end], b[end:])
}

func (e *LogEntry[Type]) decodeAny(d *Bytes) error {
	switch d.Kind() {
	case KindNil:
		return d.Skip()
	case KindArray:
		return e.decodeArray(d)
	default:
		return e.decodeMap(d)
	}
}

// decodeWritten decodes a log entry quickly, provided that it has the exact form that this package
// writes. It reports false, and leaves e undefined, for any other form and for malformed input.
func (e *LogEntry[Type]) decodeWritten(d *Bytes) bool {
	if !d.Cut("\x86\xaaAppendedAt") {
		return false
	}
	var err error
	if e.AppendedAt, err = d.ReadTime(); err != nil || !d.Cut("\xa4Data") {
		return false
	}
	if e.Data, err = d.ReadBytes(); err != nil || !d.Cut("\xaaExtensions") {
		return false
	}
	if e.Extensions, err = d.ReadBytes(); err != nil || !d.Cut("\xa5Index") {
		return false
	}
	if e.Index, err = d.ReadUint(); err != nil || !d.Cut("\xa4Term") {
		return false
	}
	if e.Term, err = d.ReadUint(); err != nil || !d.Cut("\xa4Type") {
		return false
	}
	t, err := d.ReadUint8()
	e.Type = Type(t)
	return err == nil
}

func (e *LogEntry[Type]) decodeMap(d *Bytes) error {
	n, err := d.ReadMapHeader()
	for ; n > 0 && err == nil; n-- {
		var name []byte
		if name, err = d.ReadBytes(); err == nil {
			err = e.decodeField(d, string(name))
		}
	}
	return err
}

// declared lists the field names of a log entry in the order in which they appear when it is
// encoded as a msgpack array.
var declared = [...]string{"Index", "Term", "Type", "Data", "Extensions", "AppendedAt"}

func (e *LogEntry[Type]) decodeArray(d *Bytes) error {
	n, err := d.ReadArrayHeader()
	for i := 0; i < n && err == nil; i++ {
		name := ""
		if i < len(declared) {
			name = declared[i]
		}
		err = e.decodeField(d, name)
	}
	return err
}

func (e *LogEntry[Type]) decodeField(d *Bytes, name string) (err error) {
	switch name {
	case "Index":
		e.Index, err = d.ReadUint()
	case "Term":
		e.Term, err = d.ReadUint()
	case "Type":
		var t uint8
		t, err = d.ReadUint8()
		e.Type = Type(t)
	case "Data":
		e.Data, err = d.ReadBytes()
	case "Extensions":
		e.Extensions, err = d.ReadBytes()
	case "AppendedAt":
		e.AppendedAt, err = d.ReadTime()
	default:
		err = d.Skip()
	}
	return err
}

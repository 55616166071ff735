package msgpack

import (
	"encoding/binary"
	"errors"
	"math"
	"time"
)

// AppendTime appends t in the older of the two time formats: a msgpack string that holds the result
// of [time.Time.MarshalBinary]. That encoding includes the offset of the time zone. If
// MarshalBinary cannot encode the offset, t is converted to UTC.
func AppendTime(b []byte, t time.Time) []byte {
	at := len(b)
	b = append(b, fixRaw)
	out, err := t.AppendBinary(b)
	if err != nil {
		out, _ = t.UTC().AppendBinary(b) // UTC is always expressible
	}
	out[at] = fixRaw | byte(len(out)-at-1)
	return out
}

// AppendTimestamp appends t in the newer time format: a msgpack string that holds the payload of
// msgpack's timestamp extension, without the extension's header. The time zone is not encoded. The
// zero time is encoded as nil.
func AppendTimestamp(b []byte, t time.Time) []byte {
	if t.IsZero() {
		return AppendNil(b)
	}
	sec, nsec := t.Unix(), uint32(t.Nanosecond())
	switch {
	case sec < 0 || sec >= 1<<34:
		b = binary.BigEndian.AppendUint32(append(b, fixRaw|12), nsec)
		return binary.BigEndian.AppendUint64(b, uint64(sec))
	case nsec != 0 || sec > math.MaxUint32:
		return binary.BigEndian.AppendUint64(append(b, fixRaw|8), uint64(nsec)<<34|uint64(sec))
	default:
		return binary.BigEndian.AppendUint32(append(b, fixRaw|4), uint32(sec))
	}
}

// parseTime decodes a time from p, the content of a msgpack string. p holds either Go's binary time
// format (the older format) or a msgpack timestamp (the newer one). short means that the string had
// a one-byte header. Only then is the older format tried.
func parseTime(p []byte, short bool) (time.Time, error) {
	var t time.Time
	if short && t.UnmarshalBinary(p) == nil {
		return wellFormed(t), nil
	}
	return parseTimestamp(p)
}

// wellFormed normalizes a decoded time, so that its nanoseconds are below one second and it has no
// monotonic clock reading. This is needed because UnmarshalBinary accepts any number of
// nanoseconds, and a negative number looks like a monotonic reading.
func wellFormed(t time.Time) time.Time {
	return time.Unix(t.Unix(), int64(t.Nanosecond())).In(t.Location())
}

var errTimestamp = errors.New("msgpack: malformed time")

// parseTimestamp decodes the payload of a msgpack timestamp into a time.
func parseTimestamp(p []byte) (time.Time, error) {
	var sec int64
	var nsec uint64
	switch len(p) {
	case 4:
		sec = int64(binary.BigEndian.Uint32(p))
	case 8:
		v := binary.BigEndian.Uint64(p)
		sec, nsec = int64(v&(1<<34-1)), v>>34
	case 12:
		nsec = uint64(binary.BigEndian.Uint32(p))
		sec = int64(binary.BigEndian.Uint64(p[4:]))
	default:
		return time.Time{}, errTimestamp
	}
	return time.Unix(sec, int64(nsec)).UTC(), nil
}

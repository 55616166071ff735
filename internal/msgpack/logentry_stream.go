package msgpack

// ReadBuffered decodes the next entry of a stream quickly, provided that all of it has arrived and
// that it has the form which this package writes. Otherwise ReadBuffered consumes nothing, leaves e
// zero and returns false. expected is as for [msgpack.Stream.ShortBytes].
func (e *LogEntry[Type]) ReadBuffered(d *Stream, expected int) bool {
	buffered := d.Buffered()
	rest := NewBytes(buffered)
	if !e.decodeWritten(rest) {
		*e = LogEntry[Type]{}
		return false
	}
	d.CountZone(e.AppendedAt)
	e.Data, e.Extensions = d.Clone(e.Data, expected), d.Clone(e.Extensions, expected)
	d.Discard(uint64(len(buffered) - rest.Len()))
	return true
}

package crashtest

import "slices"

// content holds the bytes of a simulated file. Copies of a content share memory until one of them
// changes, so that writes and simulated crashes do not have to copy every file.
type content struct {
	bytes    []byte
	isShared bool // another copy of the file's content may share these bytes
}

// share returns a copy of c.
func (c *content) share() content {
	c.isShared = true
	return *c
}

// apply performs a write or a truncation on the content.
func (c *content) apply(w diskWrite) {
	if w.cut {
		c.resize(min(len(c.bytes), int(w.at)))
		return
	}
	c.unshare()
	c.resize(max(len(c.bytes), int(w.at)+len(w.data)))
	copy(c.bytes[w.at:], w.data)
}

// resize truncates the content, or extends it with zeros.
func (c *content) resize(size int) {
	if size <= len(c.bytes) {
		c.bytes = c.bytes[:size]
		return
	}
	c.unshare()
	c.bytes = append(c.bytes, make([]byte, size-len(c.bytes))...)
}

func (c *content) unshare() {
	if c.isShared {
		c.bytes, c.isShared = slices.Clone(c.bytes), false
	}
}

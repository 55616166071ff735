// Package handwritten reads hand-edited text files, in any of the encodings that common editors
// produce.
package handwritten

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"io"
	"os"
	"unicode/utf16"
)

// maxSize limits the size of a file in bytes. The limit leaves 256 bytes for each server in a
// configuration of the maximum size.
const maxSize = 16 << 20

// ReadFile returns a text file as UTF-8 without a byte-order mark. Windows editors and shells often
// write UTF-16, or UTF-8 with such a mark.
func ReadFile(path string) ([]byte, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	b, err := io.ReadAll(io.LimitReader(f, maxSize+1))
	if err != nil {
		return nil, err
	}
	if len(b) > maxSize {
		return nil, fmt.Errorf("%s has more than %d MiB: is it the right file?", path, maxSize>>20)
	}
	return Decode(b), nil
}

// Decode converts text to UTF-8 without a byte-order mark. It detects unmarked UTF-16 by a zero
// byte in the first character, which it assumes to be ASCII.
func Decode(b []byte) []byte {
	switch {
	case bytes.HasPrefix(b, []byte{0xef, 0xbb, 0xbf}):
		return b[3:]
	case bytes.HasPrefix(b, []byte{0xff, 0xfe}):
		return decode16(b[2:], binary.LittleEndian)
	case bytes.HasPrefix(b, []byte{0xfe, 0xff}):
		return decode16(b[2:], binary.BigEndian)
	case len(b) > 1 && b[0] != 0 && b[1] == 0:
		return decode16(b, binary.LittleEndian)
	case len(b) > 1 && b[0] == 0 && b[1] != 0:
		return decode16(b, binary.BigEndian)
	default:
		return b
	}
}

func decode16(b []byte, order binary.ByteOrder) []byte {
	units := make([]uint16, len(b)/2)
	for i := range units {
		units[i] = order.Uint16(b[2*i:])
	}
	return []byte(string(utf16.Decode(units)))
}

package phrase

import (
	"bytes"
	"fmt"
	"io"
	"os"

	"golang.org/x/text/encoding/unicode"
	"golang.org/x/text/transform"
)

// This file reads hand-edited text files, as common editors save them.

// maxSize limits the size of a file in bytes. The limit leaves 256 bytes for each server in a
// configuration of the maximum size.
const maxSize = 16 << 20

// ReadHandwritten returns a text file as UTF-8 without a byte-order mark. Windows editors and shells often
// write such a mark, before UTF-8 or UTF-16.
func ReadHandwritten(path string) ([]byte, error) {
	text, err := ReadWithZeros(path)
	if bytes.Contains(text[:min(len(text), 2)], []byte{0}) {
		return nil, fmt.Errorf("%s, line 1: a zero byte, as in UTF-16 without a byte-order mark: save the file as UTF-8", path)
	}
	return text, err
}

// ReadWithZeros is ReadFile for a caller that drops zero bytes itself.
func ReadWithZeros(path string) ([]byte, error) {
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
	text, _, err := transform.Bytes(unicode.BOMOverride(transform.Nop), b)
	if len(b)%2 == 1 { // half a character of UTF-16, such as a newline that a shell has appended
		text = bytes.TrimSuffix(text, []byte("\ufffd"))
	}
	return text, err
}

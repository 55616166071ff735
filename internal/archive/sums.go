package archive

import (
	"bytes"
	"encoding/hex"
	"path"
)

// lists reports whether sums, the content of SHA256SUMS, has a line with the given checksum and
// file name. The line may have one of these forms:
//
//	CHECKSUM  NAME              sha256sum; a star before the name marks a binary file
//	SHA256 (NAME) = CHECKSUM    sha256sum --tag, and sha256 of the BSDs
//	SHA2-256(NAME)= CHECKSUM    openssl dgst; versions before 3 write SHA256
func lists(sums []byte, name string, sum []byte) bool {
	want := hex.AppendEncode(nil, sum)
	isName := func(field []byte) bool { return path.Clean(string(field)) == name }
	for line := range bytes.Lines(bytes.TrimPrefix(sums, []byte("\ufeff"))) {
		line = bytes.TrimSpace(line)
		if tagged, stated, ok := cutTagged(line); ok && bytes.EqualFold(stated, want) && isName(tagged) {
			return true
		}
		if len(line) <= len(want) || !bytes.EqualFold(line[:len(want)], want) {
			continue
		}
		for field := range bytes.FieldsSeq(line[len(want):]) {
			if isName(bytes.TrimPrefix(field, []byte("*"))) {
				return true
			}
		}
	}
	return false
}

// cutTagged splits a line of the form ALGORITHM (NAME) = CHECKSUM, whose spaces are optional.
func cutTagged(line []byte) (name, sum []byte, ok bool) {
	_, rest, _ := bytes.Cut(line, []byte("("))
	name, rest, _ = bytes.Cut(rest, []byte(")"))
	sum, ok = bytes.CutPrefix(bytes.TrimSpace(rest), []byte("="))
	return name, bytes.TrimSpace(sum), ok
}

package attest

import (
	"bytes"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"strings"

	"github.com/hashicorp/raft/internal/phrase"
)

// This file reads PEM files as people save and paste them. Package encoding/pem skips, in
// silence, a block that is indented or follows a byte-order mark, and any block that is damaged.

// Unusable is a part of every element of [PEMFile.Skipped].
const Unusable = "the certificate can't be used"

// PEMFile is the content of a PEM file.
type PEMFile struct {
	Certificates []*x509.Certificate

	// Skipped has the file, the line and the reason for each certificate that can't be used.
	Skipped []string

	path   string
	text   []byte
	blocks []byte // the blocks that can be decoded, in their plain form
}

// debris removes what appending one file to another leaves inside a text: byte-order marks, and the
// zeros of UTF-16.
var debris = strings.NewReplacer("\ufeff", "", "\xff\xfe", "", "\xfe\xff", "", "\x00", "")

// ReadPEM reads a PEM file. It ignores any text between blocks, and lines that begin with #.
func ReadPEM(path string) (*PEMFile, error) {
	text, err := phrase.ReadWithZeros(path)
	if err != nil {
		return nil, err
	}
	f := &PEMFile{path: path, text: text}
	var block []string // the lines of the block that has begun
	begin := 0
	end := func() {
		if len(block) > 0 {
			f.add(block, begin)
		}
		block = nil
	}
	for i, whole := range strings.Split(debris.Replace(string(text)), "\n") {
		if strings.HasPrefix(strings.TrimSpace(whole), "#") {
			continue
		}
		// The first file lacked its last newline.
		whole = strings.ReplaceAll(whole, "----------BEGIN", "-----\r-----BEGIN")
		for line := range strings.SplitSeq(whole, "\r") {
			line = strings.TrimSpace(line)
			isFirst, isLast := isBoundary(line, "BEGIN "), isBoundary(line, "END ")
			if isFirst || isLast && block == nil {
				end()
				begin = i + 1
			}
			if isFirst || isLast || block != nil && line != "" {
				block = append(block, line)
			}
			if isLast {
				end()
			}
		}
	}
	end()
	return f, nil
}

// isBoundary reports whether a line is meant to begin or end a block, even if an editor has
// changed the number or the kind of its dashes.
func isBoundary(line, word string) bool {
	before, _, found := strings.Cut(line, word)
	return found && strings.ContainsAny(before, "-–—")
}

// add decodes the block that begins on the given line.
func (f *PEMFile) add(lines []string, begin int) {
	block, _ := pem.Decode([]byte(strings.Join(lines, "\n")))
	if block != nil {
		f.blocks = append(f.blocks, pem.EncodeToMemory(block)...)
	}
	if !strings.Contains(lines[0], "CERTIFICATE") || strings.Contains(lines[0], "REQUEST") {
		return
	}
	if cert, err := certificateIn(block); err != nil {
		f.Skipped = append(f.Skipped, fmt.Sprintf("%s, line %d: %s: %v", f.path, begin, Unusable, err))
	} else {
		f.Certificates = append(f.Certificates, cert)
	}
}

func certificateIn(block *pem.Block) (*x509.Certificate, error) {
	switch {
	case block == nil:
		return nil, errors.New("its BEGIN line, its END line or the text between them is incomplete or altered")
	case block.Type != "CERTIFICATE" || len(block.Headers) > 0:
		return nil, errors.New("it is not a plain certificate, so convert it with openssl x509")
	}
	return x509.ParseCertificate(block.Bytes)
}

// Pool returns the file's certificates, or an error if none can be used.
func (f *PEMFile) Pool() (*x509.CertPool, error) {
	if len(f.Certificates) == 0 {
		return nil, f.withSkipped(fmt.Errorf("%s contains no PEM certificate", f.path))
	}
	pool := x509.NewCertPool()
	for _, cert := range f.Certificates {
		pool.AddCert(cert)
	}
	return pool, nil
}

// KeyPair returns the file's key and its certificate, followed by all other certificates. A pair
// that package tls finds in the unaltered text takes precedence, so that an indented older pair
// does not displace it.
func (f *PEMFile) KeyPair() (tls.Certificate, error) {
	pair, err := tls.X509KeyPair(f.text, f.text)
	if err != nil {
		pair, err = tls.X509KeyPair(f.blocks, f.blocks)
	}
	if err != nil {
		return pair, f.withSkipped(fmt.Errorf("%s: %w", f.path, err))
	}
	pair.Certificate = pair.Certificate[:1]
	for _, cert := range f.Certificates {
		if !bytes.Equal(cert.Raw, pair.Certificate[0]) {
			pair.Certificate = append(pair.Certificate, cert.Raw)
		}
	}
	return pair, nil
}

func (f *PEMFile) withSkipped(err error) error {
	if len(f.Skipped) == 0 {
		return err
	}
	return fmt.Errorf("%w; %s", err, strings.Join(f.Skipped, "; "))
}

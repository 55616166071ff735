package raftstate

import (
	"bytes"
	"fmt"
	"io"
	"strconv"
)

// A scanner reads the tokens that an encoder writes, from memory or from a stream. After its first
// error it behaves as if the input had ended, so callers check the error only once, with expectEnd.
type scanner struct {
	unread []byte
	src    io.Reader // If src is set, it refills unread through buf.
	buf    []byte
	token  []byte // The storage of a token that cannot be a part of unread.
	err    error
}

// fail records the scanner's first error.
func (s *scanner) fail(format string, args ...any) {
	if s.err == nil {
		s.err = fmt.Errorf(format, args...)
	}
	s.unread, s.src = nil, nil
}

// expectEnd returns the first error, or an error if any input is left.
func (s *scanner) expectEnd() error {
	if s.fill() {
		s.fail("found %.20q after the end", s.unread)
	}
	return s.err
}

// fill reads from the stream if no unread bytes are left. It returns false at the end of the input,
// and after an error.
func (s *scanner) fill() bool {
	for len(s.unread) == 0 && s.src != nil {
		n, err := s.src.Read(s.buf)
		s.unread = s.buf[:n]
		if err == io.EOF {
			s.src = nil
		} else if err != nil {
			s.fail("%w", err)
		}
	}
	return len(s.unread) > 0
}

// peek returns the next byte without consuming it. At the end of the input it fails, and returns 0.
func (s *scanner) peek() byte {
	if len(s.unread) == 0 && !s.fill() {
		s.fail("%w", io.ErrUnexpectedEOF)
		return 0
	}
	return s.unread[0]
}

// next consumes and returns the next byte. At the end of the input it fails, and returns 0.
func (s *scanner) next() byte {
	b := s.peek()
	if s.err == nil {
		s.unread = s.unread[1:]
	}
	return b
}

// expect consumes the next byte, and fails unless that is the wanted one.
func (s *scanner) expect(want byte) {
	if got := s.next(); got != want {
		s.fail("found %q in place of %q", got, want)
	}
}

// nextItem advances to item i of a JSON array or object, by consuming the comma before it. If there
// is no such item, nextItem consumes the closing bracket, and returns false. It also returns false
// after an error.
func (s *scanner) nextItem(i int, closing byte) bool {
	if s.peek() == closing {
		s.next()
		return false
	}
	if i > 0 {
		s.expect(',')
	}
	return s.err == nil
}

// unquoted reads a number or a boolean. The result is valid until the scanner's next call.
func (s *scanner) unquoted() []byte {
	s.token = s.token[:0]
	for s.fill() {
		for i, b := range s.unread {
			if b == ',' || b == ']' || b == '}' {
				return s.finishToken(i, i)
			}
		}
		s.token, s.unread = append(s.token, s.unread...), nil
	}
	return s.token
}

// quoted reads a string. The result is valid until the scanner's next call.
func (s *scanner) quoted() []byte {
	s.expect('"')
	s.token = s.token[:0]
	for s.peek(); s.err == nil; s.peek() {
		i := 0
		for i < len(s.unread) && s.unread[i] != '"' && s.unread[i] != '\\' {
			i++
		}
		if i < len(s.unread) && s.unread[i] == '"' {
			return s.finishToken(i, i+1)
		}
		s.token, s.unread = append(s.token, s.unread[:i]...), s.unread[i:]
		if bytes.HasPrefix(s.unread, []byte{'\\'}) {
			s.token = append(s.token, s.escape())
		}
	}
	return nil
}

// finishToken completes a token with the first size bytes of s.unread, and returns it. It advances
// the input by consumed bytes, which may include a closing quote. The token is copied only if an
// earlier part of it is in s.token.
func (s *scanner) finishToken(size, consumed int) []byte {
	last := s.unread[:size]
	s.unread = s.unread[consumed:]
	if len(s.token) == 0 {
		return last
	}
	s.token = append(s.token, last...)
	return s.token
}

// escape reads one escape sequence of appendString, and returns the byte that it stands for.
func (s *scanner) escape() byte {
	s.expect('\\')
	b := s.next()
	if b == '"' || b == '\\' {
		return b
	}
	digits := string([]byte{s.next(), s.next(), s.next(), s.next()})
	code, err := strconv.ParseUint(digits, 16, 16)
	// appendString escapes only control characters, and bytes that are not valid UTF-8.
	// Such a byte XX is written as \udcXX.
	isControl, isRawByte := code < ' ', 0xdc80 <= code && code <= 0xdcff
	isKnown := isControl || isRawByte
	if b != 'u' || err != nil || !isKnown {
		s.fail("found an unknown escape sequence in a string")
	}
	return byte(code)
}

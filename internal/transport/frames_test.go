package transport

import (
	"bufio"
	"bytes"
	"errors"
	"testing"
)

// withdrawn stands for a caller that has withdrawn its queued frame, so the frame must not be
// written.
type withdrawn struct{}

func (withdrawn) Begin() bool { return false }
func (withdrawn) Written()    { panic("a withdrawn frame was written") }

// failingWriter fails every Write. The text of the error is the bytes that were passed to Write.
type failingWriter struct{}

func (failingWriter) Write(p []byte) (int, error) { return 0, errors.New(string(p)) }

// The queue sends all waiting frames in one write, with urgent frames first, and omits withdrawn
// frames.
func TestQueue(t *testing.T) {
	q := newFrameQueue()
	for _, letter := range "aAb-Bc" {
		f := encodeFrame(func(w *bufio.Writer) { w.WriteRune(letter) })
		if f.Urgent = letter < 'a'; letter == '-' {
			f.Owner = withdrawn{}
		}
		q.Put(f)
	}
	if err := q.Run(bufio.NewWriter(failingWriter{}), nil); err == nil || err.Error() != "ABabc" {
		t.Errorf("the first write was %v", err)
	}
}

// Above the smallest size class, a frame holds at most twice its message, whatever was sent before.
// A host's memory budget counts only the messages.
func TestFrameGrowsWithItsMessage(t *testing.T) {
	for _, size := range []int{1 << 20, 200, 3 << 20, 64<<10 + 1, 1 << 21, 256, 257} {
		message := bytes.Repeat([]byte{byte(size)}, size)
		f := encodeFrame(func(w *bufio.Writer) { _, _ = w.Write(message) })
		if !bytes.Equal(f.data, message) || cap(f.data) > 2*size {
			t.Errorf("a message of %d bytes has a frame of %d in a buffer of %d", size, len(f.data), cap(f.data))
		}
		f.release()
	}
}

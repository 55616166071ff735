package main

import (
	"bufio"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"slices"

	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"
)

// Each message on a connection is preceded by its length, which has lengthSize bytes.
const lengthSize = 4

// batchSize is the number of encoded bytes at which a link stops collecting messages and writes
// them to the connection.
const batchSize = 256 << 10

// A link sends messages to one other node, on a connection of its own.
type link struct {
	conn  net.Conn
	queue *mailbox[*raftpb.Message] // Raft's MaxInflightMsgs limits the length of the queue.
}

// dial returns a link to the node at address.
func dial(address string) (*link, error) {
	conn, err := net.Dial("tcp", address)
	if err != nil {
		return nil, fmt.Errorf("link: %w", err)
	}
	return &link{conn: conn, queue: newMailbox[*raftpb.Message]()}, nil
}

// run sends messages until stopping is closed. Messages that are queued at the same time share a
// write.
func (l *link) run(stopping <-chan struct{}) error {
	var (
		messages []*raftpb.Message
		buf      []byte
	)
	for {
		select {
		case <-stopping:
			return nil
		case <-l.queue.ready:
		}
		messages = l.queue.take(messages)
		for i := range messages {
			var err error
			if buf, err = appendFrame(buf, messages[i]); err != nil {
				return fmt.Errorf("encode: %w", err)
			}
			if len(buf) < batchSize && i < len(messages)-1 {
				continue
			}
			if _, err := l.conn.Write(buf); err != nil {
				return fmt.Errorf("send: %w", err)
			}
			buf = buf[:0]
		}
	}
}

func appendFrame(buf []byte, m *raftpb.Message) ([]byte, error) {
	buf = binary.LittleEndian.AppendUint32(buf, uint32(proto.Size(m)))
	return proto.MarshalOptions{UseCachedSize: true}.MarshalAppend(buf, m)
}

// receive puts every message from conn into inbox, until the other side closes the connection.
func receive(conn net.Conn, inbox *mailbox[*raftpb.Message]) error {
	var (
		r      = bufio.NewReaderSize(conn, batchSize)
		length [lengthSize]byte
		buf    []byte
	)
	for {
		switch _, err := io.ReadFull(r, length[:]); {
		case errors.Is(err, io.EOF):
			return nil
		case err != nil:
			return fmt.Errorf("receive: %w", err)
		}
		size := int(binary.LittleEndian.Uint32(length[:]))
		buf = slices.Grow(buf[:0], size)[:size]
		if _, err := io.ReadFull(r, buf); err != nil {
			return fmt.Errorf("receive: %w", err)
		}
		m := new(raftpb.Message)
		// Unmarshal copies the data of entries, so buf can be reused.
		if err := proto.Unmarshal(buf, m); err != nil {
			return fmt.Errorf("decode: %w", err)
		}
		inbox.put(m)
	}
}

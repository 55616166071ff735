package main

import (
	"bytes"
	"net"
	"testing"

	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"
)

// Messages arrive unchanged and in order, even if they are larger than batchSize. Receiving a
// message does not overwrite the data of an earlier message.
func TestLink(t *testing.T) {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer listener.Close()
	l, err := dial(listener.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	conn, err := listener.Accept()
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()

	stopping, sent, received := make(chan struct{}), make(chan error), make(chan error, 1)
	inbox := newMailbox[*raftpb.Message]()
	go func() { sent <- l.run(stopping) }()
	go func() { received <- receive(conn, inbox) }()

	want := messages()
	for _, m := range want {
		l.queue.put(m)
	}
	var got []*raftpb.Message
	for len(got) < len(want) {
		<-inbox.ready
		got = append(got, inbox.take(nil)...)
	}
	for i := range want {
		if !proto.Equal(got[i], want[i]) {
			t.Fatalf("message %d is %.200v, want %.200v", i, got[i].String(), want[i].String())
		}
	}

	close(stopping)
	if err := <-sent; err != nil {
		t.Error(err)
	}
	l.conn.Close()
	if err := <-received; err != nil {
		t.Errorf("receive returned %v after the connection was closed, want nil", err)
	}
}

// messages returns test messages. The sizes of their entries range from zero to several times
// batchSize.
func messages() []*raftpb.Message {
	var all []*raftpb.Message
	for i, size := range []int{0, 1, 300, batchSize - 1, batchSize, 2*batchSize + 3, 5, 1 << 20, 17} {
		all = append(all, &raftpb.Message{
			Type:  raftpb.MsgApp.Enum(),
			From:  new(uint64(1)),
			To:    new(uint64(2)),
			Index: new(uint64(i)),
			Entries: []*raftpb.Entry{
				{Index: new(uint64(i) + 1), Term: new(uint64(1)), Data: bytes.Repeat([]byte{byte(i)}, size)},
				{Index: new(uint64(i) + 2), Term: new(uint64(1)), Data: []byte{byte(i)}},
			},
		})
	}
	return append(all, &raftpb.Message{Type: raftpb.MsgHeartbeat.Enum(), From: new(uint64(1)), To: new(uint64(2))})
}

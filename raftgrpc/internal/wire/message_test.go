package wire

import (
	"bytes"
	"reflect"
	"runtime"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/testkit/sample"
	"github.com/hashicorp/raft/raftgrpc/internal/pb"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/known/timestamppb"
)

// example pairs a message of this package with the equivalent message of the type that protoc
// generated.
type example struct {
	message   proto.Message
	empty     func() proto.Message
	generated proto.Message
}

func newExample[T any](kind *Kind[T], body *T, generated proto.Message) example {
	return example{kind.Message(body), func() proto.Message { return kind.Message(new(T)) }, generated}
}

// examples returns one example of each kind of message, with its fields filled in.
func examples() []example {
	id, addr := []byte("n1"), []byte("host:1")
	h := raft.RPCHeader{ProtocolVersion: 3, ID: id, Addr: addr}
	ph := &pb.RPCHeader{ProtocolVersion: 3, Id: id, Addr: addr}
	at := time.Date(2026, 12, 19, 18, 0, 0, 7, time.UTC)
	return []example{
		newExample(AppendEntriesRequest, &raft.AppendEntriesRequest{
			RPCHeader: h, Term: 1 << 60, Leader: addr, PrevLogEntry: 2, PrevLogTerm: 3, LeaderCommitIndex: 4, Lease: true, Capabilities: 5,
			Entries: []*raft.Log{
				{Index: 6, Term: 7, Type: raft.LogConfiguration, Data: []byte("data"), Extensions: []byte("extensions"), AppendedAt: at},
				{Index: 7},
			},
		}, &pb.AppendEntriesRequest{
			RpcHeader: ph, Term: 1 << 60, Leader: addr, PrevLogEntry: 2, PrevLogTerm: 3, LeaderCommitIndex: 4, Lease: true, Capabilities: 5,
			Entries: []*pb.Log{
				{Index: 6, Term: 7, Type: pb.Log_LOG_CONFIGURATION, Data: []byte("data"), Extensions: []byte("extensions"), AppendedAt: timestamppb.New(at)},
				{Index: 7, AppendedAt: timestamppb.New(time.Time{})},
			},
		}),
		newExample(AppendEntriesResponse,
			&raft.AppendEntriesResponse{RPCHeader: h, Term: 1, LastLog: 2, Success: true, NoRetryBackoff: true, Lease: 3, Capabilities: 4},
			&pb.AppendEntriesResponse{RpcHeader: ph, Term: 1, LastLog: 2, Success: true, NoRetryBackoff: true, Lease: 3, Capabilities: 4}),
		newExample(RequestVoteRequest,
			&raft.RequestVoteRequest{RPCHeader: h, Term: 1, Candidate: addr, LastLogIndex: 2, LastLogTerm: 3, LeadershipTransfer: true},
			&pb.RequestVoteRequest{RpcHeader: ph, Term: 1, Candidate: addr, LastLogIndex: 2, LastLogTerm: 3, LeadershipTransfer: true}),
		newExample(RequestVoteResponse,
			&raft.RequestVoteResponse{RPCHeader: h, Term: 1, Peers: []byte("peers"), Granted: true, Empty: true, Ahead: true},
			&pb.RequestVoteResponse{RpcHeader: ph, Term: 1, Peers: []byte("peers"), Granted: true, Empty: true, Ahead: true}),
		newExample(RequestPreVoteRequest,
			&raft.RequestPreVoteRequest{RPCHeader: h, Term: 1, LastLogIndex: 2, LastLogTerm: 3, LeaderLost: true},
			&pb.RequestPreVoteRequest{RpcHeader: ph, Term: 1, LastLogIndex: 2, LastLogTerm: 3, LeaderLost: true}),
		newExample(RequestPreVoteResponse,
			&raft.RequestPreVoteResponse{RPCHeader: h, Term: 1, Granted: true, NotLeading: true, KeepsCluster: true, Empty: true, Ahead: true, NotAhead: true},
			&pb.RequestPreVoteResponse{RpcHeader: ph, Term: 1, Granted: true, NotLeading: true, KeepsCluster: true, Empty: true, Ahead: true, NotAhead: true}),
		newExample(TimeoutNowRequest, &raft.TimeoutNowRequest{RPCHeader: h}, &pb.TimeoutNowRequest{RpcHeader: ph}),
		newExample(TimeoutNowResponse, &raft.TimeoutNowResponse{RPCHeader: h}, &pb.TimeoutNowResponse{RpcHeader: ph}),
		newExample(InstallSnapshotRequest, &raft.InstallSnapshotRequest{
			RPCHeader: h, SnapshotVersion: 1, Term: 2, Leader: addr, LastLogIndex: 3, LastLogTerm: 4, Peers: []byte("peers"),
			Configuration: []byte("configuration"), ConfigurationIndex: 5, Size: 6, Delivery: 7, Offset: 4,
		}, &pb.InstallSnapshotRequest{
			RpcHeader: ph, SnapshotVersion: 1, Term: 2, Leader: addr, LastLogIndex: 3, LastLogTerm: 4, Peers: []byte("peers"),
			Configuration: []byte("configuration"), ConfigurationIndex: 5, Size: 6, Delivery: 7, Offset: 4,
		}),
		newExample(SnapshotPiece, &Data{Bytes: []byte("data")}, &pb.InstallSnapshotRequest{Data: []byte("data")}),
		newExample(InstallSnapshotResponse,
			&raft.InstallSnapshotResponse{RPCHeader: h, Term: 1, Success: true},
			&pb.InstallSnapshotResponse{RpcHeader: ph, Term: 1, Success: true}),
		newExample(ForwardRequest, &raft.ForwardRequest{
			RPCHeader: h, Kind: raft.ForwardCommands, Term: 2, Session: 3, Number: 4, Commands: [][]byte{[]byte("a"), {}}, Server: id, Address: addr,
		}, &pb.ForwardRequest{
			RpcHeader: ph, Kind: 1, Term: 2, Session: 3, Number: 4, Commands: [][]byte{[]byte("a"), {}}, Server: id, Address: addr,
		}),
		newExample(ForwardResponse, &raft.ForwardResponse{
			RPCHeader: h, Term: 1, Indexes: []uint64{0, 1 << 40}, Number: 2, Reason: []byte("reason"), Leader: id, LeaderAddress: addr, Empty: true,
			Status: []byte("{}"),
		}, &pb.ForwardResponse{
			RpcHeader: ph, Term: 1, Indexes: []uint64{0, 1 << 40}, Number: 2, Reason: []byte("reason"), Leader: id, LeaderAddress: addr, Empty: true,
			Status: []byte("{}"),
		}),
		newExample(RequestPiece, &Data{Bytes: []byte("data"), Remaining: 1}, &pb.AppendEntriesChunkedRequest{RemainingBytes: 1, Chunk: []byte("data")}),
	}
}

// Each message encodes to exactly the same bytes as the generated type, and decodes from them.
func TestFields(t *testing.T) {
	for _, s := range examples() {
		name := string(s.generated.ProtoReflect().Descriptor().Name())
		got, want := marshal(t, s.message), marshal(t, s.generated)
		if !bytes.Equal(got, want) {
			t.Errorf("%s is encoded as\n%x, want\n%x", name, got, want)
		}
		back := s.empty()
		if err := proto.Unmarshal(want, back); err != nil {
			t.Errorf("decode %s: %v", name, err)
		}
		if got, want := bodyOf(back), bodyOf(s.message); !reflect.DeepEqual(got, want) {
			t.Errorf("%s is decoded to\n%+v, want\n%+v", name, got, want)
		}
	}
}

// Every exported field of package raft's messages survives a round trip through the generated
// protobuf type. The test finds the fields by reflection, so it fails if a new field is missing
// from fields.go or messages.proto.
func TestEveryField(t *testing.T) {
	for _, s := range examples() {
		if _, isPiece := s.message.(*Message[Data]); isPiece {
			continue
		}
		for field, body := range sample.Fields(reflect.TypeOf(bodyOf(s.message)).Elem()) {
			sent, generated, received := s.empty(), s.generated.ProtoReflect().New().Interface(), s.empty()
			reflect.ValueOf(bodyOf(sent)).Elem().Set(reflect.ValueOf(body).Elem())
			if err := (proto.UnmarshalOptions{DiscardUnknown: true}).Unmarshal(marshal(t, sent), generated); err != nil {
				t.Fatal(err)
			}
			err := proto.Unmarshal(marshal(t, generated), received)
			if got := bodyOf(received); err != nil || !reflect.DeepEqual(got, body) {
				t.Errorf("%T.%s: received %+v, %v; want %+v", body, field, got, err, body)
			}
		}
	}
}

// Several goroutines may encode the same message at once, as they do when a request goes to several
// servers.
func TestEncodeTogether(t *testing.T) {
	for _, s := range examples() {
		var all sync.WaitGroup
		for range 2 {
			all.Go(func() { marshal(t, s.message) })
		}
		all.Wait()
	}
}

func bodyOf(m proto.Message) any { return reflect.ValueOf(m).Elem().FieldByName("Body").Interface() }

func marshal(t testing.TB, m proto.Message) []byte {
	b, err := proto.MarshalOptions{Deterministic: true}.Marshal(m)
	if err != nil {
		t.Fatal(err)
	}
	return b
}

// gRPC interceptors inspect messages through protobuf reflection. Seen that way, each message looks
// the same as the generated type.
func TestReflection(t *testing.T) {
	for _, s := range examples() {
		got, err := protojson.Marshal(s.message)
		if err != nil {
			t.Error(err)
		}
		back := s.generated.ProtoReflect().New().Interface()
		if err := protojson.Unmarshal(got, back); err != nil || !proto.Equal(back, s.generated) {
			t.Errorf("%s, error %v; want %v", got, err, s.generated)
		}
		if clone := proto.Clone(s.message); !proto.Equal(clone, s.generated) {
			t.Errorf("a clone is %v, want %v", clone, s.generated)
		}
		s.message.ProtoReflect().Range(func(f protoreflect.FieldDescriptor, v protoreflect.Value) bool {
			if m := s.message.ProtoReflect(); !m.Has(f) || !m.Get(f).Equal(v) {
				t.Errorf("%v is %v, want %v", f.Name(), m.Get(f), v)
			}
			return true
		})
	}
}

// FuzzMessages decodes arbitrary bytes as each kind of message. An accepted message must equal what
// the generated type decodes, and memory must stay proportional to the input (R17).
func FuzzMessages(f *testing.F) {
	for i, s := range examples() {
		f.Add(byte(i), marshal(f, s.message), 1)
		// A list of numbers in both forms, unpacked and packed.
		f.Add(byte(i), []byte("\x18\x01\x1a\x01\x01"), 1)
	}
	for _, hostile := range []string{"\x32\x00", "\x32\x02\x22\x00", "\x32\x03\x22\x01a", "\x32\x02\x32\x00", "\x0a\x02\x12\x00", "\x0a\x00"} {
		f.Add(byte(0), []byte(hostile), 1<<16)
	}
	f.Fuzz(func(t *testing.T, kind byte, b []byte, times int) {
		if len(b) == 0 || times < 0 || times > 1<<20/len(b) {
			return
		}
		b = bytes.Repeat(b, times)
		all := examples()
		s := all[int(kind)%len(all)]
		got, want := s.empty(), s.generated.ProtoReflect().New().Interface()
		var err error
		// Twice the decoder's memory limit, because a slice is reallocated as it grows.
		const constant, perByte = 256 << 10, 2 * memoryPerByte
		if took := allocated(func() { err = proto.Unmarshal(b, got) }); took > constant+perByte*uint64(len(b)) {
			t.Errorf("%d bytes took %d bytes of memory", len(b), took)
		}
		if _, isPiece := got.(*Message[Data]); isPiece || err != nil {
			return // a Data message keeps only some fields, so it cannot be compared
		}
		if err := (proto.UnmarshalOptions{DiscardUnknown: true}).Unmarshal(b, want); err != nil {
			t.Fatalf("accepted, but: %v", err)
		}
		normalize(want.ProtoReflect())
		if b := marshal(t, got); !bytes.Equal(b, marshal(t, want)) {
			t.Errorf("got\n%x, want\n%x", b, marshal(t, want))
		}
	})
}

func allocated(f func()) uint64 {
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	f()
	runtime.ReadMemStats(&after)
	return after.TotalAlloc - before.TotalAlloc
}

// normalize makes a generated message comparable with this package's encoding. It adds the header
// and the entries' times, which are always sent, and removes snapshot data, which travels in
// separate messages.
func normalize(m protoreflect.Message) {
	m.Mutable(m.Descriptor().Fields().ByName("rpc_header"))
	if r, ok := m.Interface().(*pb.InstallSnapshotRequest); ok {
		r.Data = nil
	}
	if r, ok := m.Interface().(*pb.AppendEntriesRequest); ok {
		for _, e := range r.Entries {
			at := time.Time{}
			if e.AppendedAt != nil {
				at = e.AppendedAt.AsTime()
			}
			e.AppendedAt = timestamppb.New(at)
		}
	}
}

// An entry's empty fields arrive as they were sent, wherever the entry lies in its request. The
// generated type reads them too.
func TestEntriesTellNilFromEmpty(t *testing.T) {
	values := [][]byte{{}, nil, {1}}
	var sent, received raft.AppendEntriesRequest
	for _, data := range values {
		for _, extensions := range values {
			sent.Entries = append(sent.Entries, &raft.Log{Data: data, Extensions: extensions})
		}
	}
	// A deterministic encoding would go through the generated type.
	b, err := proto.Marshal(AppendEntriesRequest.Message(&sent))
	if err != nil {
		t.Fatal(err)
	}
	back := AppendEntriesRequest.Message(&received)
	if err := proto.Unmarshal(b, back); err != nil || len(received.Entries) != len(sent.Entries) {
		t.Fatalf("%d entries have arrived: %v", len(received.Entries), err)
	}
	for i, e := range received.Entries {
		if !reflect.DeepEqual(e, sent.Entries[i]) {
			t.Errorf("%#v arrives as %#v", sent.Entries[i], e)
		}
	}
	var generated pb.AppendEntriesRequest
	if err := proto.Unmarshal(b, &generated); err != nil || len(generated.Entries) != len(sent.Entries) {
		t.Errorf("the generated type has %d entries: %v", len(generated.Entries), err)
	}
}

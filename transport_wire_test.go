package raft

import (
	"bufio"
	"bytes"
	"errors"
	"io"
	"reflect"
	"runtime"
	"slices"
	"strings"
	"testing"
	"testing/iotest"
	"time"

	"github.com/hashicorp/go-msgpack/v2/codec"
	"github.com/hashicorp/raft/internal/codec/msgpack"
	"github.com/hashicorp/raft/internal/testkit/sample"
)

// encodeRequest returns a request's bytes without the type byte.
func encodeRequest(t rpcType, args any, newTimeFormat bool) []byte {
	var buf bytes.Buffer
	w := bufio.NewWriter(&buf)
	if r, ok := args.(*AppendEntriesRequest); ok {
		writeAppendEntries(w, r, newTimeFormat)
	} else {
		writeRequest(w, t, args.(wireMessage))
	}
	_ = w.Flush() // Writing to a bytes.Buffer cannot fail.
	return buf.Bytes()[1:]
}

// decodeRequest decodes a request and returns how many bytes are left.
func decodeRequest(t rpcType, b []byte) (req wireMessage, rest int, err error) {
	src := bytes.NewReader(b)
	r := bufio.NewReader(src)
	d := msgpack.NewStream(r)
	d.Allocating = (&msgpack.Budget{Received: int64(len(b))}).Allocate
	req, err = readRequest(d, t)
	return req, r.Buffered() + src.Len(), err
}

// referenceEncode encodes v with go-msgpack and the settings of hashicorp/raft.
func referenceEncode(t testing.TB, v any, newTimeFormat bool) []byte {
	t.Helper()
	h := &codec.MsgpackHandle{}
	h.TimeNotBuiltin = !newTimeFormat
	var buf bytes.Buffer
	if err := codec.NewEncoder(&buf, h).Encode(v); err != nil {
		t.Fatal(err)
	}
	return buf.Bytes()
}

// referenceDecode decodes b as hashicorp/raft does, and returns the number of bytes that it did not
// read.
func referenceDecode(b []byte, v any) (rest int, err error) {
	r := bytes.NewReader(b)
	err = codec.NewDecoder(r, &codec.MsgpackHandle{}).Decode(v)
	return r.Len(), err
}

// Messages with arbitrary field values encode to the same bytes as with go-msgpack, and decode to
// the original values.
func FuzzEncode(f *testing.F) {
	f.Add(uint64(1), uint64(0), int64(0), []byte("a"), []byte(nil), int64(0), uint32(0), int32(0), uint8(0))
	f.Add(uint64(300), uint64(1<<40), int64(-7), []byte{}, make([]byte, 300), int64(1700000000), uint32(5), int32(3600), uint8(17))
	f.Add(uint64(1<<63), uint64(70000), int64(40000), []byte("y"), make([]byte, 70000), int64(-1), uint32(999), int32(3601), uint8(2))
	f.Add(uint64(7), uint64(7), int64(7), []byte("x"), []byte("y"), int64(1<<33), uint32(0), int32(-3600), uint8(200))
	f.Add(uint64(1), uint64(1), int64(1), []byte("x"), []byte("y"), int64(1), uint32(0), int32(-71), uint8(1))
	f.Fuzz(func(t *testing.T, a, b uint64, c int64, p, q []byte, sec int64, nsec uint32, zone int32, count uint8) {
		at := time.Unix(sec%(1<<40), int64(nsec%1e9)).In(time.FixedZone("", int(zone%50000)))
		if _, err := at.MarshalBinary(); err != nil {
			return // go-msgpack cannot encode this time either.
		}
		if int(count)*(len(p)+len(q)) > 1<<20 {
			return // Such large inputs take seconds and find no further bugs.
		}
		for _, m := range everyMessage(a, b, c, p, q, at, int(count)) {
			for _, newTimeFormat := range []bool{false, true} {
				checkEncoding(t, m.typ, m.message, newTimeFormat)
			}
		}
	})
}

// Every exported field of every message is encoded and decoded in the same way as by go-msgpack.
// The test finds the fields by reflection, so it fails if a new field is missing from
// transport_wire.go.
func TestEveryField(t *testing.T) {
	for _, m := range everyMessage(0, 0, 0, nil, nil, time.Time{}, 0) {
		typ := reflect.TypeOf(m.message).Elem()
		empty := func() wireMessage { return reflect.New(typ).Interface().(wireMessage) }
		for field, full := range sample.Fields(typ) {
			t.Run(typ.Name()+"."+field, func(t *testing.T) {
				asMap := referenceEncode(t, full, false)
				if got := appendMessage(nil, full.(wireMessage)); !bytes.Equal(got, asMap) {
					t.Errorf("encoded as\n%q, want\n%q", got, asMap)
				}
				var asArray []byte
				h := &codec.MsgpackHandle{}
				h.StructToArray = true
				codec.NewEncoderBytes(&asArray, h).MustEncode(full)

				for _, tt := range []struct {
					name   string
					inputs [][]byte // decoded in turn into the same struct
					want   any
				}{
					{"a map", [][]byte{asMap}, full},
					{"an array", [][]byte{asArray}, full},
					{"a map, then an empty message", [][]byte{asMap, appendMessage(nil, empty())}, empty()},
					{"a map, then nil", [][]byte{asMap, msgpack.AppendNil(nil)}, empty()},
				} {
					got, d := empty(), msgpack.NewByteStream(slices.Concat(tt.inputs...))
					for range tt.inputs {
						readMessage(d, got)
					}
					if d.Err() != nil || !reflect.DeepEqual(got, tt.want) {
						t.Errorf("%s: decoded as %+v, %v; want %+v", tt.name, got, d.Err(), tt.want)
					}
				}
			})
		}
	}
}

type typedMessage struct {
	typ     rpcType
	message any
}

func everyMessage(a, b uint64, c int64, p, q []byte, at time.Time, count int) []typedMessage {
	id, addr := p[:min(len(p), maxNameLength)], q[:min(len(q), maxNameLength)]
	header := RPCHeader{ProtocolVersion: ProtocolVersion(c), ID: id, Addr: addr}
	var entries []*Log
	for i := range count {
		entries = append(entries, &Log{Index: a + uint64(i), Term: b, Type: LogType(i), Data: q, Extensions: p, AppendedAt: at})
	}
	return []typedMessage{
		{rpcAppendEntries, &AppendEntriesRequest{RPCHeader: header, Term: a, Leader: addr, PrevLogEntry: b, PrevLogTerm: a + b, Entries: entries, LeaderCommitIndex: a}},
		{rpcAppendEntries, &AppendEntriesRequest{RPCHeader: header, Entries: []*Log{}}},
		{rpcAppendEntries, &AppendEntriesRequest{RPCHeader: header, Entries: []*Log{}, Term: a, Lease: true}},
		{rpcAppendEntries, &AppendEntriesResponse{RPCHeader: header, Term: a, LastLog: b, Success: a > b, NoRetryBackoff: a < b}},
		{rpcAppendEntries, &AppendEntriesResponse{RPCHeader: header, Term: a, Success: true, Lease: time.Duration(c)}},
		{rpcRequestVote, &RequestVoteRequest{RPCHeader: header, Term: a, Candidate: addr, LastLogIndex: b, LastLogTerm: a, LeadershipTransfer: a > b}},
		{rpcRequestVote, &RequestVoteResponse{RPCHeader: header, Term: b, Peers: p, Granted: a < b}},
		{rpcRequestPreVote, &RequestPreVoteRequest{RPCHeader: header, Term: a, LastLogIndex: b, LastLogTerm: a}},
		{rpcRequestPreVote, &RequestPreVoteResponse{RPCHeader: header, Term: a, Granted: a > b}},
		{rpcInstallSnapshot, &InstallSnapshotRequest{RPCHeader: header, SnapshotVersion: SnapshotVersion(c), Term: a, Leader: id, LastLogIndex: b, LastLogTerm: a, Peers: q, Configuration: p, ConfigurationIndex: b, Size: c &^ (-1 << 63)}},
		{rpcContinueSnapshot, &InstallSnapshotRequest{RPCHeader: header, SnapshotVersion: SnapshotVersion(c), Term: a, Leader: id, LastLogIndex: b, LastLogTerm: a, Peers: q, Configuration: p, ConfigurationIndex: b, Size: c &^ (-1 << 63), Delivery: a, Offset: (c &^ (-1 << 63)) / 2}},
		{rpcInstallSnapshot, &InstallSnapshotResponse{RPCHeader: header, Term: a, Success: a > b}},
		{rpcForward, &ForwardRequest{RPCHeader: header, Kind: ForwardKind(a), Term: b, Session: a + b, Number: a, Commands: slices.Repeat([][]byte{p, q}, min(count, 8)), Server: id, Address: addr}},
		{rpcForward, &ForwardRequest{RPCHeader: header, Kind: ForwardRead}},
		{rpcForward, &ForwardResponse{RPCHeader: header, Term: a, Indexes: slices.Repeat([]uint64{b}, count), Number: b, Reason: id, Leader: id, LeaderAddress: addr, Empty: a > b, History: slices.Repeat([]uint64{a}, count)}},
		{rpcForward, &ForwardResponse{RPCHeader: header}},
		{rpcTimeoutNow, &TimeoutNowRequest{RPCHeader: header}},
		{rpcTimeoutNow, &TimeoutNowResponse{RPCHeader: header}},
	}
}

func checkEncoding(t *testing.T, typ rpcType, m any, newTimeFormat bool) {
	t.Helper()
	want := referenceEncode(t, m, newTimeFormat)
	var got []byte
	var back wireMessage
	if strings.HasSuffix(reflect.TypeOf(m).String(), "Request") {
		got = encodeRequest(typ, m, newTimeFormat)
		var rest int
		var err error
		if back, rest, err = decodeRequest(typ, append(bytes.Clone(got), 0xff)); err != nil || rest != 1 {
			t.Fatalf("%T: %d bytes left over, %v", m, rest, err)
		}
	} else {
		got = appendMessage(nil, m.(wireMessage))
		back = reflect.New(reflect.TypeOf(m).Elem()).Interface().(wireMessage)
		d := msgpack.NewStream(bufio.NewReader(bytes.NewReader(got)))
		if readMessage(d, back); d.Err() != nil {
			t.Fatalf("decoding a %T failed: %v", m, d.Err())
		}
	}
	if !bytes.Equal(got, want) {
		t.Fatalf("%T is\n%x, go-msgpack says\n%x", m, got, want)
	}
	if d := diffMessages(back, m); d != "" {
		t.Fatalf("%T came back as%s", m, d)
	}
}

// Arbitrary input never makes the request decoder panic. If hashicorp/raft accepts an input, this
// library must decode the same values from it and consume the same number of bytes.
func FuzzDecode(f *testing.F) {
	for _, e := range goldenExchanges(f) {
		f.Add(e.request[0], e.request[1:])
	}
	// This seed has maps in place of arrays.
	f.Add(byte(rpcAppendEntries), unhex(f, "82 a6 4c6561646572 8101ccff a7 456e7472696573 8180c0"))
	f.Fuzz(func(t *testing.T, typ byte, b []byte) {
		if int(typ) >= len(rpcKinds) {
			return
		}
		var got wireMessage
		var rest int
		var err error
		checkAllocation(t, len(b), func() { got, rest, err = decodeRequest(rpcType(typ), b) })
		if err == nil {
			checkRequestAgain(t, rpcType(typ), got)
		}
		if err != nil && hasHugeClaim(b) {
			return // go-msgpack trusts the claimed length, and could run out of memory.
		}
		if bytes.Count(b, []byte("Entries")) > 1 {
			return // With a repeated field, go-msgpack merges the two values.
		}
		want := rpcKinds[typ].empty()
		wantRest, wantErr := referenceDecode(b, want)
		switch {
		case err == nil && wantErr == nil:
			if d := diffMessages(got, want); d != "" || rest != wantRest {
				t.Errorf("%x is%s\n%d bytes left over, go-msgpack leaves %d", b, d, rest, wantRest)
			}
		case wantErr == nil && !hasNegative(reflect.ValueOf(want)) && !isTooMuch(err):
			t.Errorf("decoding %x failed with %v, but go-msgpack accepts it", b, err)
		}
	})
}

// isTooMuch reports whether input was refused for its length or for the memory that it would need.
func isTooMuch(err error) bool {
	return errors.Is(err, msgpack.ErrTooLong) || errors.Is(err, msgpack.ErrInflated)
}

// hasNegative reports whether v contains a negative number. go-msgpack decodes a number above
// MaxInt64 as a negative number. This library rejects such a number, and also rejects a negative
// snapshot size.
func hasNegative(v reflect.Value) bool {
	switch v.Kind() {
	case reflect.Int, reflect.Int64:
		return v.Int() < 0
	case reflect.Pointer:
		return hasNegative(v.Elem())
	case reflect.Struct:
		for i := range v.NumField() {
			if hasNegative(v.Field(i)) {
				return true
			}
		}
	}
	return false
}

// checkRequestAgain checks that a decoded request survives another round of encoding and decoding.
func checkRequestAgain(t *testing.T, typ rpcType, req wireMessage) {
	t.Helper()
	for _, newTimeFormat := range []bool{false, true} {
		again, rest, err := decodeRequest(typ, encodeRequest(typ, req, newTimeFormat))
		if err != nil || rest != 0 {
			t.Fatalf("%+v encoded anew: %d bytes left over, %v", req, rest, err)
		}
		if d := diffMessages(again, req); d != "" {
			t.Fatalf("%T encoded anew is%s", req, d)
		}
	}
}

// FuzzDecodeResponse runs the same checks as FuzzDecode, but on responses. A response consists of
// an error text and a struct.
func FuzzDecodeResponse(f *testing.F) {
	for _, e := range goldenExchanges(f) {
		f.Add(e.request[0], e.response)
	}
	f.Add(byte(rpcRequestVote), unhex(f, "a0 81 a5 5065657273 9301cc8002"))
	f.Fuzz(func(t *testing.T, typ byte, b []byte) {
		if int(typ) >= len(rpcKinds) {
			return
		}
		got := emptyResponse(rpcType(typ))
		var refusal string
		var rest int
		var err error
		checkAllocation(t, len(b), func() { refusal, rest, err = decodeResponse(b, got) })
		if err != nil && hasHugeClaim(b) {
			return
		}
		want := emptyResponse(rpcType(typ))
		wantRefusal, wantRest, wantErr := referenceDecodeResponse(b, want)
		switch {
		case err == nil && wantErr == nil:
			if d := diffMessages(got, want); d != "" || rest != wantRest || refusal != wantRefusal {
				t.Errorf("%x is%s\n%q, %d bytes left over, go-msgpack leaves %q, %d", b, d, refusal, rest, wantRefusal, wantRest)
			}
		case wantErr == nil && !hasNegative(reflect.ValueOf(want)) && !isTooMuch(err):
			t.Errorf("decoding %x failed with %v, but go-msgpack accepts it", b, err)
		}
		if err == nil {
			checkResponseAgain(t, refusal, got)
		}
	})
}

func checkResponseAgain(t *testing.T, refusal string, resp wireMessage) {
	t.Helper()
	again := reflect.New(reflect.TypeOf(resp).Elem()).Interface().(wireMessage)
	text, rest, err := decodeResponse(appendMessage(msgpack.AppendString(nil, refusal), resp), again)
	if d := diffMessages(again, resp); d != "" || err != nil || rest != 0 || text != refusal {
		t.Fatalf("%T encoded anew: %q, %d bytes left over, %v%s", resp, text, rest, err, d)
	}
}

func decodeResponse(b []byte, resp wireMessage) (refusal string, rest int, err error) {
	src := bytes.NewReader(b)
	r := bufio.NewReader(src)
	refusal, err = readResponse(msgpack.NewStream(r), resp)
	return refusal, r.Buffered() + src.Len(), err
}

func referenceDecodeResponse(b []byte, resp wireMessage) (refusal string, rest int, err error) {
	r := bytes.NewReader(b)
	d := codec.NewDecoder(r, &codec.MsgpackHandle{})
	if err = d.Decode(&refusal); err == nil {
		err = d.Decode(resp)
	}
	return refusal, r.Len(), err
}

// hasHugeClaim reports whether b may contain a 32-bit length prefix.
func hasHugeClaim(b []byte) bool {
	return slices.ContainsFunc(b, func(c byte) bool { return strings.IndexByte("\xc6\xc9\xdb\xdd\xdf", c) >= 0 })
}

// The decoder gives the same result whether the bytes arrive one by one or all at once.
func TestDecodeSlowly(t *testing.T) {
	for _, e := range goldenExchanges(t) {
		src := iotest.OneByteReader(bytes.NewReader(e.request[1:]))
		got, err := readRequest(msgpack.NewStream(bufio.NewReader(src)), rpcType(e.request[0]))
		if err != nil {
			t.Errorf("decoding %s byte by byte failed: %v", e.name, err)
		} else if d := diffMessages(got, e.args); d != "" {
			t.Error(e.name, d)
		}
	}
}

// A request that is cut off anywhere is an error.
func TestDecodeTruncated(t *testing.T) {
	for _, e := range goldenExchanges(t) {
		body := e.request[1 : len(e.request)-len(e.snapshot)]
		step := 1 + len(body)/500
		for n := 0; n < len(body); n += step {
			if _, _, err := decodeRequest(rpcType(e.request[0]), body[:n]); err != io.ErrUnexpectedEOF {
				t.Fatalf("%s: %d of %d bytes: %v", e.name, n, len(body), err)
			}
		}
	}
}

// The decoder's allocations are proportional to the bytes that have actually arrived, whatever
// lengths the input claims (R17).
func TestDecodeHostile(t *testing.T) {
	entries := "81 a7456e7472696573 "
	for _, tt := range []struct {
		name, hex string
		repeat    string // bytes that are appended 100000 times
		atMost    uint64 // the limit on allocated bytes
	}{
		{"a string of 4 GiB", "81 a6 4c6561646572 dbffffffff", "", 64 << 10},
		{"a string of 1 GiB", "81 a6 4c6561646572 db40000000", "", 256 << 10},
		{"a string of 1 GiB, some of it there", "81 a6 4c6561646572 db40000000", "00000000", 2 << 20},
		{"an array of 4G numbers for a string", "81 a6 4c6561646572 ddffffffff", "00", 1 << 20},
		{"4G entries", entries + "ddffffffff", "", 64 << 10},
		{"64K entries, none there", entries + "dd00010000", "", 64 << 10},
		{"empty entries without end", entries + "dd00ffffff", "80", 64 << 10},
		{"a map of 4G fields", "dfffffffff", "c000", 64 << 10},
		{"an array of 4G fields", "ddffffffff", "00", 64 << 10},
		{"a name of 4 GiB", "81 dbffffffff", "00", 64 << 10},
		{"deeply nested arrays", "81 a15a", "91", 64 << 10},
		{"deeply nested maps", "81 a15a", "8100", 64 << 10},
		{"arrays that claim everything", "81 a15a", "ddffffffff", 64 << 10},
		{"an extension of 4 GiB", "81 a15a c9ffffffff00", "00", 64 << 10},
		{"a time of 4 GiB", entries + "91 81 aa417070656e6465644174 dbffffffff", "00", 64 << 10},
		{"a byte that means nothing", "81 a15a c1", "", 64 << 10},
	} {
		t.Run(tt.name, func(t *testing.T) {
			b := append(unhex(t, tt.hex), bytes.Repeat(unhex(t, tt.repeat), 100000)...)
			var err error
			if got := allocated(func() { _, _, err = decodeRequest(rpcAppendEntries, b) }); got > tt.atMost {
				t.Errorf("%d bytes allocated for %d received, want at most %d", got, len(b), tt.atMost)
			}
			if err == nil {
				t.Error("the hostile input was accepted")
			}
		})
	}
}

// allocated returns how many bytes f allocates.
func allocated(f func()) uint64 {
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	f()
	runtime.ReadMemStats(&after)
	return after.TotalAlloc - before.TotalAlloc
}

// FuzzMemory looks for requests, answers or lists of servers whose decoding takes too much memory
// (R17). Its inputs repeat one pattern many times, which shows such faults best.
func FuzzMemory(f *testing.F) {
	for _, seed := range []struct{ head, repeated string }{
		// Entries that are empty.
		{"81 a7456e7472696573 dd00010000", "80"},
		// Entries with one byte of data.
		{"81 a7456e7472696573 dd00010000", "81 a444617461 a161"},
		// Entries whose time has a zone.
		{"81 a7456e7472696573 dd00010000", "81 aa417070656e6465644174 af 01 0000000edc000000 00000000 0007"},
		{"df00010000", "a7456e7472696573 9180"},
		{"df00010000", "a441646472 a161"},
		{"a0 df00010000", "a55065657273 9161"},
		{"81 a753657276657273 dd00010000", "80"}, // servers that are empty
		{"dd00010000", "a161"},
	} {
		for typ := range rpcKinds {
			f.Add(byte(typ), unhex(f, seed.head), unhex(f, seed.repeated))
		}
	}
	f.Fuzz(func(t *testing.T, typ byte, head, repeated []byte) {
		if int(typ) >= len(rpcKinds) || len(repeated) == 0 {
			return
		}
		b := append(bytes.Clone(head), bytes.Repeat(repeated, 1+(128<<10)/len(repeated))...)
		checkAllocation(t, len(b), func() { _, _, _ = decodeRequest(rpcType(typ), b) })
		checkAllocation(t, len(b), func() { _, _, _ = decodeResponse(b, emptyResponse(rpcType(typ))) })
		checkAllocation(t, len(b), func() { _, _ = readConfiguration(b) })
		checkAllocation(t, len(b), func() { _, _ = readPeers(b) })
	})
}

// checkAllocation runs f, which decodes size bytes, and fails the test if f allocates
// disproportionately much (R17). The limit leaves room for the copies that append makes. The
// measurement also counts allocations by other goroutines, so checkAllocation tries several times
// before it fails the test.
func checkAllocation(t *testing.T, size int, f func()) {
	t.Helper()
	const constant, perByte = 256 << 10, 2 * msgpack.MemoryPerByte
	limit := constant + perByte*uint64(size)
	var got uint64
	for range 3 {
		if got = allocated(f); got <= limit {
			return
		}
	}
	t.Errorf("%d bytes allocated for %d received, want at most %d", got, size, limit)
}

func TestDecodeRefuses(t *testing.T) {
	for _, tt := range []struct {
		name, hex string
		typ       rpcType
	}{
		{"a negative term", "81 a45465726d ff", rpcAppendEntries},
		{"a term that is a string", "81 a45465726d a131", rpcAppendEntries},
		{"a type of nine bits", "81 a7456e7472696573 91 81 a454797065 cd0100", rpcAppendEntries},
		{"a size of 64 bits unsigned", "81 a453697a65 cfffffffffffffffff", rpcInstallSnapshot},
		{"a negative size", "81 a453697a65 ff", rpcInstallSnapshot},
		{"a string for a struct", "a0", rpcTimeoutNow},
		{"an offset behind the end", "82 a64f6666736574 03 a453697a65 02", rpcContinueSnapshot},
		{"a negative offset", "82 a64f6666736574 ff a453697a65 02", rpcContinueSnapshot},
		{"an unknown type", "80", rpcContinueSnapshot + 1},
	} {
		if _, _, err := decodeRequest(tt.typ, unhex(t, tt.hex)); err == nil {
			t.Errorf("%s is accepted", tt.name)
		}
	}
}

// Entries that straddle the end of the writer's buffer, or exceed it, are encoded like all others.
func TestEntriesOfEverySizeAreWrittenAlike(t *testing.T) {
	req := &AppendEntriesRequest{Entries: []*Log{nil, {Data: []byte{}}, {Extensions: make([]byte, 700)}}}
	for size := range 600 {
		req.Entries = append(req.Entries, &Log{Index: uint64(size), Data: bytes.Repeat([]byte{byte(size)}, size), AppendedAt: time.Unix(1, 2)})
	}
	var got bytes.Buffer
	w := bufio.NewWriterSize(&got, 512)
	writeAppendEntries(w, req, false)
	must(t, w.Flush())
	if want := appendMessage([]byte{byte(rpcAppendEntries)}, req); !bytes.Equal(got.Bytes(), want) {
		t.Errorf("the request has %d bytes, which differ from the %d of its plain encoding", got.Len(), len(want))
	}
}

// Writing an AppendEntries request or its answer allocates nothing, and reading the request
// allocates only a few times per entry.
func TestWireAllocations(t *testing.T) {
	const entries = 8
	req := &AppendEntriesRequest{Term: 5, RPCHeader: RPCHeader{ID: []byte("a"), Addr: []byte("b")}, Leader: []byte("b")}
	for i := range uint64(entries) {
		req.Entries = append(req.Entries, &Log{Index: i + 1, Term: 5, Data: []byte("data"), AppendedAt: time.Unix(1, 2)})
	}
	w := bufio.NewWriterSize(io.Discard, 64<<10)
	if n := testing.AllocsPerRun(100, func() { writeAppendEntries(w, req, false) }); n > 0 {
		t.Errorf("a request is written with %v allocations", n)
	}
	resp := &AppendEntriesResponse{Term: 5, LastLog: 9, Success: true}
	if n := testing.AllocsPerRun(100, func() { _ = writeResponse(w, RPCResponse{Response: resp}) }); n > 0 {
		t.Errorf("an answer is written with %v allocations", n)
	}
	src := bytes.NewReader(nil)
	r := bufio.NewReader(src)
	d := msgpack.NewStream(r)
	frame := encodeRequest(rpcAppendEntries, req, false)
	// The limit allows one allocation each for the request struct, its slice of entries and its
	// three byte slices. It allows three more per entry: for the struct, the data and the time
	// zone.
	if n := testing.AllocsPerRun(100, func() {
		src.Reset(frame)
		if _, err := readRequest(d, rpcAppendEntries); err != nil {
			t.Fatal(err)
		}
	}); n > 5+3*entries {
		t.Errorf("a request is read with %v allocations", n)
	}
}

// Answers of types that the library does not know are still encoded, and a nil pointer is encoded
// as nil.
func TestForeignResponses(t *testing.T) {
	for _, tt := range []struct {
		name string
		resp any
		want string
	}{
		{"nothing", nil, "c0"},
		{"a nil pointer", (*AppendEntriesResponse)(nil), "c0"},
		{"a value", TimeoutNowResponse{}, "83 a441646472 c0 a24944 c0 af50726f746f636f6c56657273696f6e 00"},
		{"another struct", struct{ Term int }{5}, "81 a45465726d 05"},
	} {
		got, err := appendBody(nil, tt.resp)
		if err != nil || !bytes.Equal(got, unhex(t, tt.want)) {
			t.Errorf("%s was encoded as %x, error %v", tt.name, got, err)
		}
	}
	if _, err := appendBody(nil, complex(1, 2)); err == nil {
		t.Error("a complex number has been encoded")
	}
}

// benchRequest returns a request like those that a busy leader sends.
func benchRequest() *AppendEntriesRequest {
	entries := make([]*Log, 64)
	for i := range entries {
		entries[i] = &Log{Index: 1<<20 + uint64(i), Term: 7, Data: make([]byte, 256), AppendedAt: time.Unix(1715949296, 789012345)}
	}
	return &AppendEntriesRequest{RPCHeader: RPCHeader{ProtocolVersion: 3, ID: []byte("n1"), Addr: []byte("127.0.0.1:7001")}, Term: 7, Leader: []byte("127.0.0.1:7001"), PrevLogEntry: 1<<20 - 1, PrevLogTerm: 7, Entries: entries}
}

func BenchmarkEncodeRequest(b *testing.B) {
	req, w := benchRequest(), bufio.NewWriterSize(io.Discard, 64<<10)
	b.ReportAllocs()
	for b.Loop() {
		writeAppendEntries(w, req, false)
	}
}

func BenchmarkDecodeRequest(b *testing.B) {
	for _, bench := range []struct {
		name string
		typ  rpcType
		args any
	}{
		{"entries=64", rpcAppendEntries, benchRequest()},
		{"entries=0", rpcRequestVote, &RequestVoteRequest{Term: 300, Candidate: []byte("127.0.0.1:7001"), LastLogIndex: 1 << 20, LastLogTerm: 7}},
	} {
		b.Run(bench.name, func(b *testing.B) {
			encoded, src := encodeRequest(bench.typ, bench.args, false), bytes.NewReader(nil)
			r := bufio.NewReaderSize(src, 64<<10)
			b.ReportAllocs()
			for b.Loop() {
				src.Reset(encoded)
				r.Reset(src)
				if _, err := readRequest(msgpack.NewStream(r), bench.typ); err != nil {
					b.Fatal(err)
				}
			}
		})
	}
}

// BenchmarkSmallMessages measures the encoding and decoding of an AppendEntries request with one
// entry, and of its response.
func BenchmarkSmallMessages(b *testing.B) {
	req := benchRequest()
	req.Entries = req.Entries[:1]
	resp := &AppendEntriesResponse{RPCHeader: req.RPCHeader, Term: 7, LastLog: 1 << 20, Success: true}
	request, response := encodeRequest(rpcAppendEntries, req, false), answerFrame(resp)
	w, src := bufio.NewWriterSize(io.Discard, 64<<10), bytes.NewReader(nil)
	d := msgpack.NewStream(bufio.NewReader(src))
	run := func(name string, step func()) {
		b.Run("step="+name, func(b *testing.B) {
			b.ReportAllocs()
			for b.Loop() {
				step()
			}
			if err := d.Err(); err != nil {
				b.Fatal(err)
			}
		})
	}
	run("writeRequest", func() { writeAppendEntries(w, req, false); _ = w.Flush() })
	run("readRequest", func() { src.Reset(request); _, _ = readRequest(d, rpcAppendEntries) })
	run("writeResponse", func() { _ = writeResponse(w, RPCResponse{Response: resp}); _ = w.Flush() })
	run("readResponse", func() { src.Reset(response); _, _ = readResponse(d, resp) })
}

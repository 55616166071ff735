// Package wire turns the messages of package raft into those of the service RaftTransport, and
// back.
//
// A [Message] is a [proto.Message], so it works with any gRPC server, client and interceptor. But
// it encodes and decodes itself, directly from and to the structs of package raft. That saves a
// copy of every entry, and bounds the memory that an untrusted message can allocate (R17).
package wire

import (
	"github.com/hashicorp/raft"
	"google.golang.org/protobuf/encoding/prototext"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/runtime/protoiface"
)

// Kind describes how one of raft's message types, T, is encoded as protobuf.
type Kind[T any] struct {
	visit     func(*coder, *T)     // gives each field to the coder, in the order of their numbers
	generated protoreflect.Message // an empty message of the corresponding type in package pb
}

func newKind[T any](generated proto.Message, visit func(*coder, *T)) *Kind[T] {
	return &Kind[T]{visit, generated.ProtoReflect()}
}

// Message wraps body as a protobuf message. Encoding that message reads from body, and decoding
// writes into body.
func (k *Kind[T]) Message(body *T) *Message[T] {
	m := &Message[T]{Body: body, kind: k}
	m.reflection = reflection{k.generated, m}
	return m
}

// A Message wraps one of raft's messages as a proto.Message.
type Message[T any] struct {
	Body   *T
	Length int // size of the encoding that Body was decoded from

	kind       *Kind[T]
	reflection reflection
}

// Header returns the RPCHeader of the wrapped Raft message, or nil if it has none.
func (m *Message[T]) Header() *raft.RPCHeader {
	c := m.visit(coder{mode: finding})
	defer c.free()
	return c.found
}

// Reset clears the wrapped message; protobuf calls it before decoding.
func (m *Message[T]) Reset() {
	if r, ok := any(m.Body).(interface{ Reset() }); ok {
		r.Reset()
		return
	}
	var zero T
	*m.Body = zero
}

// ProtoMessage makes m a message of protobuf's first Go API too, like a generated one.
func (m *Message[T]) ProtoMessage() {}

// String returns the message in protobuf's text format.
func (m *Message[T]) String() string { return prototext.Format(m.generated().Interface()) }

// Marshal encodes the message. Codecs of the first API that know no ProtoReflect, such as that of
// gogo/protobuf, would otherwise look for tagged fields, and find none.
func (m *Message[T]) Marshal() ([]byte, error) { return proto.Marshal(m) }

// Unmarshal decodes the message, for the same codecs as Marshal.
func (m *Message[T]) Unmarshal(b []byte) error { return proto.Unmarshal(b, m) }

// ProtoReflect returns the protobuf reflection view of the message, for the codec and for
// interceptors, which may read the message but not change it.
func (m *Message[T]) ProtoReflect() protoreflect.Message { return &m.reflection }

// visit takes a coder from the pool, initializes it from the argument `as`, and passes each field
// of the message to it. It returns the pooled coder, which holds the result. The caller must free
// that coder.
func (m *Message[T]) visit(as coder) *coder {
	c := coders.Get().(*coder)
	*c = as
	m.kind.visit(c, m.Body)
	return c
}

func (m *Message[T]) size() int {
	c := m.visit(coder{mode: sizing})
	defer c.free()
	return c.size
}

func (m *Message[T]) encode(b []byte) []byte {
	c := m.visit(coder{mode: writing, out: b})
	defer c.free()
	return c.out
}

func (m *Message[T]) decode(b []byte) error {
	m.Length = len(b)
	c := coders.Get().(*coder)
	defer c.free()
	*c = coder{mode: reading, in: b, budget: memoryPerByte*int64(len(b)) + memoryAhead}
	for c.next() {
		m.kind.visit(c, m.Body)
	}
	return c.err
}

// generated converts the wrapped Raft message to a new value of the corresponding type in package
// pb.
func (m *Message[T]) generated() protoreflect.Message {
	g := m.kind.generated.New()
	_ = proto.Unmarshal(m.encode(nil), g.Interface()) // cannot fail on this package's own encoding
	return g
}

// reflection implements protoreflect.Message for this package's type Message. Descriptors come from
// the corresponding type in package pb. To provide field values, reflection converts the wrapped
// Raft message to that pb type on demand. Encoding and decoding are left to the type Message.
type reflection struct {
	protoreflect.Message
	of interface {
		proto.Message
		size() int
		encode(b []byte) []byte
		decode(b []byte) error
		generated() protoreflect.Message
	}
}

func (r *reflection) Interface() proto.Message { return r.of }

func (r *reflection) IsValid() bool { return true }

func (r *reflection) Has(f protoreflect.FieldDescriptor) bool { return r.of.generated().Has(f) }

func (r *reflection) Get(f protoreflect.FieldDescriptor) protoreflect.Value {
	return r.of.generated().Get(f)
}

func (r *reflection) Range(visit func(protoreflect.FieldDescriptor, protoreflect.Value) bool) {
	r.of.generated().Range(visit)
}

func (r *reflection) ProtoMethods() *protoiface.Methods { return &methods }

var methods = protoiface.Methods{
	Size: func(in protoiface.SizeInput) protoiface.SizeOutput {
		return protoiface.SizeOutput{Size: in.Message.(*reflection).of.size()}
	},
	Marshal: func(in protoiface.MarshalInput) (protoiface.MarshalOutput, error) {
		return protoiface.MarshalOutput{Buf: in.Message.(*reflection).of.encode(in.Buf)}, nil
	},
	Unmarshal: func(in protoiface.UnmarshalInput) (protoiface.UnmarshalOutput, error) {
		err := in.Message.(*reflection).of.decode(in.Buf)
		return protoiface.UnmarshalOutput{Flags: protoiface.UnmarshalInitialized}, err
	},
	CheckInitialized: func(protoiface.CheckInitializedInput) (protoiface.CheckInitializedOutput, error) {
		return protoiface.CheckInitializedOutput{}, nil // no field is required
	},
}

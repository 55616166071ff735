// Package pb has the messages of the service RaftTransport as protoc generates them. Package wire
// encodes and decodes messages without these types; they only serve to describe the messages to
// interceptors and to tests.
package pb

// protoc is 3.21 or newer; Debian has it as protobuf-compiler.
//
//go:generate go build -o protoc-gen-go google.golang.org/protobuf/cmd/protoc-gen-go
//go:generate protoc --plugin=protoc-gen-go --proto_path=../../.. --go_out=../../.. --go_opt=paths=source_relative raftgrpc/internal/pb/messages.proto
//go:generate rm protoc-gen-go

package raftstate

import (
	"reflect"
	"time"
)

// This file has the format of log entries, which must never change:
//
//	["service","command",input,envelope]
//
// The command's name and its input are the entry's body.

// An envelope is the part of a log entry that says where its command comes from: from a call, or
// else from a timer. The servers use it to apply the command only once.
type envelope struct {
	From string // The random name of the calling Replica (its session).
	Seq  uint64 // The number of the call in its session.
	Done uint64 // All calls of the session with lower numbers have returned.
	At   uint64 // The index of the Replica's last applied command when the call began.

	// Keep is the time for which the servers remember Key.
	Key  string // The key of CallOnce.
	Keep time.Duration

	Timer string // The timer's key in image.Timers; empty for a call.
	Set   uint64 // The index of the entry that has set the timer.
}

// An entry is a decoded log entry. The envelope identifies the call or timer behind the entry.
// input is the command's value, and body is the command's name and value as the entry encodes them.
type entry struct {
	envelope
	command *commandType
	input   reflect.Value
	body    []byte
}

var (
	envelopeCodec = codecFor[envelope]()

	// expireKeyCommand is the built-in command that ends the time for which CallOnce keeps a key.
	// Its name is empty, and its input is the key.
	expireKeyCommand = &commandType{input: codecFor[string]()}
)

// entryPrefix returns the bytes with which each log entry of a service begins: the opening bracket
// of a JSON array, the service's quoted name, and a comma.
func entryPrefix(service string) []byte { return append(appendString([]byte{'['}, service), ',') }

// encodeBody returns the command's name and its value input as JSON, separated by a comma. These
// bytes are the body of the command's log entry. The input must be addressable.
func (t *commandType) encodeBody(input reflect.Value) []byte {
	e := encoder{buf: appendString(make([]byte, 0, 128), t.name)}
	e.byte(',')
	e.value(t.input, input)
	return e.buf
}

// encodeEntry returns the data of a log entry, ["service","command",input,envelope]. body is the
// encoded name and input of the command, and env identifies the call or timer behind the entry.
func (c *catalog) encodeEntry(body []byte, env envelope) []byte {
	const envelopeSize = 80 // The size is typical, and only saves allocations.
	e := encoder{buf: make([]byte, 0, len(c.entryPrefix)+len(body)+envelopeSize)}
	e.buf = append(append(e.buf, c.entryPrefix...), body...)
	e.byte(',')
	e.value(envelopeCodec, valueAt(&env))
	e.byte(']')
	return e.buf
}

// decodeEntry decodes a log entry, ["service","command",input,envelope], whose beginning with the
// service's name the caller has checked. The envelope identifies the call or timer behind the
// entry.
func (c *catalog) decodeEntry(data []byte) (*entry, error) {
	data = data[len(c.entryPrefix):]
	d, e := decoder{scanner{unread: data}}, new(entry)
	name := d.quoted()
	e.command = c.byName[string(name)]
	// The empty name is that of the built-in command that forgets a key of CallOnce. Only a timer
	// may run it.
	if len(name) == 0 {
		e.command = expireKeyCommand
	}
	if e.command == nil {
		d.fail("this binary has no command %.40q: run a binary that has it", name)
		return nil, d.err
	}
	d.expect(',')
	e.input = reflect.New(e.command.input.typ).Elem()
	d.value(e.command.input, e.input)
	e.body = data[:len(data)-len(d.unread)]
	d.expect(',')
	d.value(envelopeCodec, valueAt(&e.envelope))
	d.expect(']')
	if e.command == expireKeyCommand && e.Timer == "" {
		d.fail("the command has no name")
	}
	return e, d.expectEnd()
}

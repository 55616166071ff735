package main

import (
	"encoding/binary"
	"errors"
	"hash/crc32"

	"github.com/hashicorp/raft/bench/compare/load"
)

// A frame carries one batch, on the network and on disk. Its header holds the length and the
// checksum of its body. The body is a sequence of commands, each after its length.
const (
	frameHeader   = 8
	commandHeader = 4
)

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// appendCommand appends a command to a frame.
func appendCommand(frame []byte, command []byte) []byte {
	frame = binary.LittleEndian.AppendUint32(frame, uint32(len(command)))
	return append(frame, command...)
}

// fillHeader writes the header of a frame whose body is complete.
func fillHeader(frame []byte) {
	binary.LittleEndian.PutUint32(frame, uint32(len(frame)-frameHeader))
	binary.LittleEndian.PutUint32(frame[4:], crc32.Checksum(frame[frameHeader:], castagnoli))
}

// frameLength returns the length of the frame with which data begins, including its header.
func frameLength(data []byte) int { return frameHeader + int(binary.LittleEndian.Uint32(data)) }

// verifyFrames verifies the complete frames at the beginning of data, and returns their number and
// total length.
func verifyFrames(data []byte) (frames, length int, err error) {
	for len(data) >= frameHeader && len(data) >= frameLength(data) {
		end := frameLength(data)
		if crc32.Checksum(data[frameHeader:end], castagnoli) != binary.LittleEndian.Uint32(data[4:]) {
			return 0, 0, errors.New("a frame has a wrong checksum")
		}
		frames, length, data = frames+1, length+end, data[end:]
	}
	return frames, length, nil
}

// applyFrames applies each command of the frames to the machine.
func applyFrames(frames []byte, machine *load.Machine) {
	for len(frames) > 0 {
		end := frameLength(frames)
		for body := frames[frameHeader:end]; len(body) > 0; {
			next := commandHeader + binary.LittleEndian.Uint32(body)
			machine.Apply(body[commandHeader:next])
			body = body[next:]
		}
		frames = frames[end:]
	}
}

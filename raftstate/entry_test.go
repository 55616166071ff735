package raftstate

import (
	"encoding/base64"
	"runtime"
	"slices"
	"strings"
	"testing"

	"github.com/hashicorp/raft"
)

type upload struct {
	Bytes []byte
	Lines []string
	Text  string
}

var uploadType = &commandType{name: "upload", inputCodec: codecFor[upload]()}

func TestOversizedBodyTakesNoMemory(t *testing.T) {
	const limit = 8 << 20
	for name, command := range map[string]upload{
		"a string":     {Text: strings.Repeat("x", limit)},
		"many strings": {Lines: slices.Repeat([]string{strings.Repeat("x", 1<<10)}, limit>>10)},
		"escapes":      {Text: strings.Repeat("\x00", limit/6)},
		"base64":       {Bytes: make([]byte, limit*3/4)},
	} {
		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		_, err := bankMachine.beginEntry(nil, limit, uploadType, addressableValue(&command))
		runtime.ReadMemStats(&after)
		if used := after.TotalAlloc - before.TotalAlloc; err != raft.ErrEntryTooLarge || used > limit/2 {
			t.Errorf("%s: got %v after allocating %d bytes", name, err, used)
		}
	}
}

// Large values are encoded in pieces, which must not show, wherever a character falls.
func TestLargeBodyKeepsItsFormat(t *testing.T) {
	for offset := range 12 {
		text := strings.Repeat("x", pieceSize-offset) + "\U0001F600\x80\x80\x80\x80\xf0\x9f\n" + strings.Repeat("€", pieceSize)
		command := upload{Bytes: []byte(text), Text: text}
		want := `["bank","upload",{"Bytes":"` + base64.StdEncoding.EncodeToString(command.Bytes) + `","Text":` + string(appendString(nil, text)) + "}"
		got, err := bankMachine.beginEntry(nil, len(want), uploadType, addressableValue(&command))
		if err != nil || string(got) != want {
			t.Errorf("with the offset %d: got another body, or the error %v", offset, err)
		}
		_, err = bankMachine.beginEntry(nil, len(want)-1, uploadType, addressableValue(&command))
		same(t, err, raft.ErrEntryTooLarge)
	}
}

func TestLargeEntryUsesItsBufferAgain(t *testing.T) {
	begin := func(buf []byte, size int) []byte {
		entry, err := bankMachine.beginEntry(buf, raft.MaxEntrySize, uploadType, addressableValue(&upload{Text: strings.Repeat("x", size)}))
		must(t, err)
		return entry
	}
	for _, size := range []int{100, 100 << 10, 1 << 20} {
		first := begin(nil, size)
		if second := finishEntry(begin(first, size), envelope{At: 1}); !isWorthKeeping(first) || &second[0] != &first[0] {
			t.Errorf("a second entry of %d bytes has got a new buffer", size)
		}
	}
	if isWorthKeeping(begin(begin(nil, 100<<10), 100)) || isWorthKeeping(begin(nil, 3<<20)) {
		t.Error("a buffer is kept although it is mostly empty, or very large")
	}
}

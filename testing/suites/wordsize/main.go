// Command wordsize is a server for the test in this directory, which builds it for 32 and for 64
// bits. Its arguments are a directory, its address, and the addresses to join. It answers each
// line of its input with its state, and stops at the end of the input. The lines are:
//
//	read       waits until the state is current
//	grow N     commits a command that makes snapshots N bytes larger
//	restore    restores a backup, after which indexes have 16 digits
//	snapshot   takes a snapshot, and so empties the log
package main

import (
	"bufio"
	"bytes"
	"context"
	"encoding/binary"
	"fmt"
	"io"
	"log"
	"log/slog"
	"os"
	"strings"
	"sync"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/raftnode"
)

func main() {
	conf, fsm := raft.DefaultConfig(), new(ballast)
	conf.TrailingLogs = 0
	config := raftnode.Config{Dir: os.Args[1], Advertise: os.Args[2], Join: os.Args[3:], Raft: conf, Logger: slog.Default()}
	node, err := raftnode.Open(config, fsm)
	if err != nil {
		log.Fatal(err)
	}
	ctx := context.Background()
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		if err := run(ctx, node, lines.Text()); err != nil {
			log.Fatalf("%s: %v", lines.Text(), err)
		}
		s := fsm.state()
		fmt.Println(s.Commands, s.Index, s.Size)
	}
	if err := node.Shutdown(ctx); err != nil {
		log.Fatal(err)
	}
}

func run(ctx context.Context, node *raftnode.Node, line string) error {
	if _, err := node.ReadIndex(ctx); err != nil {
		return err
	}
	switch verb, size, _ := strings.Cut(line, " "); verb {
	case "grow":
		_, _, err := node.Propose(ctx, []byte(size))
		return err
	case "restore":
		var backup bytes.Buffer
		if err := node.Backup(ctx, &backup); err != nil {
			return err
		}
		return node.RestoreBackup(ctx, &backup)
	case "snapshot":
		return node.Snapshot().Error()
	}
	return nil
}

// state is the number of commands, the index of the last one, and the size of the snapshot's
// filler.
type state struct{ Commands, Index, Size uint64 }

// ballast is a state machine with a small state and snapshots of any size.
type ballast struct {
	mu  sync.Mutex
	now state
}

func (b *ballast) state() state {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.now
}

func (b *ballast) Apply(entry *raft.Log) any {
	var more uint64
	if _, err := fmt.Sscan(string(entry.Data), &more); err != nil {
		return raft.Halt(err)
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	b.now = state{b.now.Commands + 1, entry.Index, b.now.Size + more}
	return nil
}

// eachPiece calls do for each piece of a filler. A piece begins with its offset, so that a piece
// in the wrong place is noticed.
func eachPiece(size uint64, do func(piece []byte) error) error {
	piece := bytes.Repeat([]byte("ballast "), 1<<17)
	for at := uint64(0); at < size; at += uint64(len(piece)) {
		binary.BigEndian.PutUint64(piece, at)
		if err := do(piece[:min(uint64(len(piece)), size-at)]); err != nil {
			return err
		}
	}
	return nil
}

func (b *ballast) Snapshot() (raft.FSMSnapshot, error) {
	s := b.state()
	return raft.SnapshotFunc(func(w io.Writer) error {
		if err := binary.Write(w, binary.BigEndian, s); err != nil {
			return err
		}
		return eachPiece(s.Size, func(piece []byte) error {
			_, err := w.Write(piece)
			return err
		})
	}), nil
}

func (b *ballast) Restore(r io.ReadCloser) error {
	var s state
	if err := binary.Read(r, binary.BigEndian, &s); err != nil {
		return err
	}
	var got bytes.Buffer
	err := eachPiece(s.Size, func(want []byte) error {
		got.Reset()
		if _, err := io.CopyN(&got, r, int64(len(want))); err != nil || bytes.Equal(got.Bytes(), want) {
			return err
		}
		return fmt.Errorf("the piece that should begin with %.8x has other bytes", want)
	})
	b.mu.Lock()
	defer b.mu.Unlock()
	b.now = s
	return err
}

package raftstate

import (
	"bufio"
	"bytes"
	"compress/gzip"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/iotest"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/archive"
	"github.com/hashicorp/raft/raftgroups"
	"github.com/hashicorp/raft/raftnode"
)

func TestReadStateOfGroup(t *testing.T) {
	dir, logger := t.TempDir(), slog.New(slog.DiscardHandler)
	host, err := raftgroups.Open(raftgroups.Config{ID: "a", Dir: dir, Listen: "127.0.0.1:0", Logger: logger})
	must(t, err)
	defer host.Close(t.Context())
	r, err := bankMachine.Start(logger, func(f raft.FSM) (*raftnode.Node, error) { return host.Open("g", f, host.Address()) })
	must(t, err)
	_, err = Call(t.Context(), r, add{7})
	must(t, err)
	var backup bytes.Buffer
	must(t, r.Node.Backup(t.Context(), &backup))
	var snapshot []byte
	must(t, filepath.WalkDir(dir, func(path string, _ fs.DirEntry, _ error) (err error) {
		if filepath.Base(path) == "state.bin" {
			snapshot, err = os.ReadFile(path)
		}
		return err
	}))

	for _, data := range [][]byte{backup.Bytes(), snapshot} {
		s, err := bankMachine.ReadState(iotest.DataErrReader(bytes.NewReader(data)))
		must(t, err)
		same(t, s, bank{N: 7})
		for size := range data {
			s, err := bankMachine.ReadState(bytes.NewReader(data[:size]))
			mentions(t, err, "cut off")
			matches(t, err, []error{io.ErrUnexpectedEOF})
			same(t, s, bank{})
		}
	}

	file, err := os.Open(dir)
	must(t, err)
	defer file.Close()
	_, err = bankMachine.ReadState(file)
	mentions(t, err, "one group's archive")
}

func TestReadStateRefuses(t *testing.T) {
	good := snapshotWith(7)
	for _, c := range []struct{ old, new, want string }{
		{`"bank"`, `"shop"`, `not of the service "bank"`},
		{"raftstate/1", "raftstate/2", "in the format raftstate/1"},
		{`"N":7`, `"M":7`, "run a newer binary"},
		{`"N":7}`, `"N":7},"Version":1`, "needs version 1"},
		{`"N":7`, `"N":x`, "damaged"},
		{good, good + good, "after the end"},
	} {
		bad := strings.Replace(good, c.old, c.new, 1)
		for _, r := range []io.Reader{strings.NewReader(bad), archiveOf(t, bad)} {
			_, err := bankMachine.ReadState(r)
			mentions(t, err, c.want)
		}
	}

	unzipped, err := gzip.NewReader(archiveOf(t, good))
	must(t, err)
	files, err := io.ReadAll(unzipped)
	must(t, err)
	for _, damage := range []string{`"N":8`, `"M":7`} {
		var backup bytes.Buffer
		zipper := gzip.NewWriter(&backup)
		_, err := zipper.Write(bytes.Replace(files, []byte(`"N":7`), []byte(damage), 1))
		must(t, err)
		must(t, zipper.Close())
		_, err = bankMachine.ReadState(&backup)
		mentions(t, err, "does not match its checksum")
	}
}

func archiveOf(t *testing.T, snapshot string) io.Reader {
	var backup bytes.Buffer
	must(t, archive.Write(&backup, fmt.Appendf(nil, `{"Size":%d}`, len(snapshot)), strings.NewReader(snapshot), int64(len(snapshot))))
	return &backup
}

// An error may end up in a log, and the input may be anybody's data.
func TestReadStateQuotesLittle(t *testing.T) {
	good, long := snapshotWith(7), strings.Repeat("9", 3000)
	var inputs []io.Reader
	for _, bad := range []string{
		long,
		good + long,
		strings.Replace(good, `"bank"`, `"`+long+`"`, 1),
		strings.Replace(good, `"N":7`, `"N":`+long, 1),
		strings.Replace(good, `"N":7`, `"`+long+`":7`, 1),
	} {
		inputs = append(inputs, strings.NewReader(bad), bufio.NewReaderSize(strings.NewReader(bad), 1<<20), archiveOf(t, bad))
	}
	for _, meta := range []string{long, `{"Size":` + long + `}`, `{"Size":"` + long + `"}`, `{"` + long + `":x}`, `{"Configuration":{"Servers":` + long + `}}`} {
		var backup bytes.Buffer
		must(t, archive.Write(&backup, []byte(meta), strings.NewReader(good), int64(len(good))))
		inputs = append(inputs, &backup)
	}
	for i, r := range inputs {
		if _, err := bankMachine.ReadState(r); err == nil || strings.Contains(err.Error(), long[:200]) {
			t.Errorf("input %d gives %.300v", i, err)
		}
	}
}

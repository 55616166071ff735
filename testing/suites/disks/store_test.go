package disks

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/testkit/child"
	"github.com/hashicorp/raft/raftboltdb"
	"github.com/hashicorp/raft/raftwal"
)

type store interface {
	raft.LogStore
	raft.StableStore
	io.Closer
}

// stores maps each kind of store to a function that opens such a store in a directory. The build
// tag lmdb adds raftmdb.
var stores = map[string]func(dir string) (store, error){
	"raftboltdb": func(dir string) (store, error) { return raftboltdb.NewBoltStore(filepath.Join(dir, "raft.db")) },
	"raftwal": func(dir string) (store, error) {
		return raftwal.New(raftwal.Options{Dir: filepath.Join(dir, "log"), SegmentSize: 4 << 20})
	},
}

// Server runs a store in a process of its own, and optionally a node on that store. The tests call
// it through net/rpc.
type Server struct {
	store  store
	node   *raft.Raft // nil until Start
	ledger ledger
}

// Where names the kind of store to open, and its directory.
type Where struct{ Kind, Dir string }

// Held is the content of a store: its entries and its vote.
type Held struct {
	First, Last uint64
	Terms       []uint64 // the term of each entry
	Vote        uint64
}

// Range is a range of log indexes. For an append, Terms has the term of each new entry.
type Range struct {
	First, Last uint64
	Terms       []uint64
}

var voteKey = []byte("CurrentTerm")

// Open opens the store, and replies with its entries and its vote.
func (s *Server) Open(where Where, held *Held) (err error) {
	store, err := stores[where.Kind](where.Dir)
	if err != nil {
		return err
	}
	s.store = store
	var err1, err2 error
	held.First, err1 = s.store.FirstIndex()
	held.Last, err2 = s.store.LastIndex()
	if err := errors.Join(err1, err2); err != nil {
		return err
	}
	for i := held.First; i <= held.Last && i > 0; i++ {
		var entry raft.Log
		if err := s.store.GetLog(i, &entry); err != nil {
			return fmt.Errorf("entry %d: %w", i, err)
		}
		if !bytes.Equal(entry.Data, content(i, entry.Term)) {
			return fmt.Errorf("entry %d: %w", i, errChanged)
		}
		held.Terms = append(held.Terms, entry.Term)
	}
	if held.Vote, err = s.store.GetUint64(voteKey); err != nil && err.Error() == "not found" {
		return nil
	}
	return err
}

var errChanged = errors.New("the data differs from what was stored")

// content returns the data of an entry. Its size is usually below 3 kB, and sometimes more
// than a megabyte.
func content(index, term uint64) []byte {
	var seed [32]byte
	binary.LittleEndian.PutUint64(seed[:], index)
	binary.LittleEndian.PutUint64(seed[8:], term)
	random := rand.NewChaCha8(seed)
	size := random.Uint64() % 3000
	if random.Uint64()%8 == 0 {
		size *= 500
	}
	b := make([]byte, size)
	_, _ = random.Read(b)
	return b
}

// Append stores entries.
func (s *Server) Append(r Range, _ *none) error {
	var entries []*raft.Log
	for i, term := range r.Terms {
		index := r.First + uint64(i)
		entries = append(entries, &raft.Log{Index: index, Term: term, Data: content(index, term)})
	}
	return s.store.StoreLogs(entries)
}

// Delete deletes entries.
func (s *Server) Delete(r Range, _ *none) error { return s.store.DeleteRange(r.First, r.Last) }

// Vote stores a number in the stable store, standing in for a term or a vote.
func (s *Server) Vote(n uint64, _ *none) error { return s.store.SetUint64(voteKey, n) }

// Close closes the node and the store, if they are open.
func (s *Server) Close(none, *none) error {
	if s.node != nil {
		_ = s.node.Shutdown().Error() // the store is closed in any case
	}
	if s.store == nil {
		return nil
	}
	return s.store.Close()
}

// serve answers RPC calls on standard input and output until the input is closed.
func serve() {
	if err := child.ServeRPC(&Server{}); err != nil {
		panic(err)
	}
}

// A process is a child process that runs a Server.
type process struct{ supervisor child.Server }

func startProcess() (*process, error) {
	p := new(process)
	p.supervisor.LogPath = os.DevNull
	cmd := exec.Command(os.Args[0])
	cmd.Env = append(os.Environ(), roleVariable+"="+roleStore)
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	return p, p.supervisor.StartRPC(roleStore, cmd)
}

// call calls a method of the process's Server.
func (p *process) call(method string, arg, reply any) error {
	return p.supervisor.Call(method, arg, reply, time.Minute)
}

// kill ends the process at once. It ignores the error if the process has already crashed, because a
// failing disk may cause such a crash.
func (p *process) kill() { _ = p.supervisor.Kill() }

// Counter is a replicated service: POST adds one and GET reads, on any of its servers.
package main

import (
	"flag"
	"fmt"
	"io"
	"log"
	"net/http"
	"os"
	"sync/atomic"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/raftnode"
)

type counter struct{ atomic.Int64 } // the state machine: Apply does the same on every server

func (c *counter) Apply(*raft.Log) any { return c.Add(1) }

func (c *counter) Snapshot() (raft.FSMSnapshot, error) {
	n := c.Load()
	return raft.SnapshotFunc(func(w io.Writer) error { _, err := fmt.Fprint(w, n); return err }), nil
}

func (c *counter) Restore(r io.ReadCloser) error {
	defer r.Close()
	var n int64
	_, err := fmt.Fscan(r, &n)
	c.Store(n)
	return err
}

func main() {
	dir := flag.String("dir", "data", "the server's `directory`")
	web := flag.String("http", "127.0.0.1:8001", "the `address` of the service")
	addr := flag.String("raft", "", "the `address` for the other servers; those of all of them are the arguments")
	flag.Parse()
	c := new(counter)
	node, err := raftnode.Open(raftnode.Config{Dir: *dir, Advertise: *addr, Join: flag.Args(), Secret: os.Getenv("RAFT_SECRET")}, c)
	if err != nil {
		log.Fatal(err)
	}
	reply := func(w http.ResponseWriter, n any, err error) {
		if err != nil {
			w.WriteHeader(http.StatusServiceUnavailable)
			n = err
		}
		fmt.Fprintln(w, n)
	}
	http.HandleFunc("POST /", func(w http.ResponseWriter, r *http.Request) {
		n, _, err := node.Propose(r.Context(), nil)
		reply(w, n, err)
	})
	http.HandleFunc("GET /", func(w http.ResponseWriter, r *http.Request) {
		_, err := node.ReadIndex(r.Context()) // c is up to date then
		reply(w, c.Load(), err)
	})
	log.Fatal(http.ListenAndServe(*web, nil))
}

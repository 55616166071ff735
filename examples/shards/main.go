// Shards is a key-value service whose keys are spread over 100 Raft groups. Start three processes:
//
//	go build ./examples/shards
//	export RAFT_SECRET=$(openssl rand -hex 32)
//	HOSTS="127.0.0.1:7001 127.0.0.1:7002 127.0.0.1:7003"
//	for i in 1 2 3; do ./shards -dir data$i -raft 127.0.0.1:700$i -http 127.0.0.1:800$i $HOSTS & done
//	curl -X PUT -d blue 127.0.0.1:8001/keys/colour
//	curl 127.0.0.1:8002/keys/colour
//
// A process that is not among HOSTS starts without shards. These commands move shard 17 to such a
// process while clients write:
//
//	./shards -dir data4 -raft 127.0.0.1:7004 -http 127.0.0.1:8004 $HOSTS &
//	curl -X PUT 127.0.0.1:8004/shards/17
//	curl -X DELETE 127.0.0.1:8001/shards/17
//
// If a process loses its disk, restart it with an empty directory. It then gets its shards back
// from the other processes. The shards are created only once all of HOSTS have answered that they
// have none.
//
// A process serves its other shards if one is damaged. Once raftctl status shows that the shard
// works on the other hosts, these commands delete the damaged copy and fetch a new one:
//
//	curl -X DELETE 127.0.0.1:8001/damaged/17
//	curl -X PUT 127.0.0.1:8001/shards/17
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"hash/crc32"
	"io"
	"log"
	"net/http"
	"os"
	"slices"
	"strconv"
	"sync"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/raftadmin"
	"github.com/hashicorp/raft/raftgroups"
	"github.com/hashicorp/raft/raftnode"
)

const shards = 100

func shardOf(key string) string { return strconv.Itoa(int(crc32.ChecksumIEEE([]byte(key)) % shards)) }

type service struct {
	host    *raftgroups.Host
	hosts   []string      // the addresses of the hosts that create the shards at their first start
	tables  sync.Map      // from the name of a shard to its *table
	started chan struct{} // closed once this host has shards, or knows that it is to have none
}

// start opens the stored shards, begins to get the missing ones, and returns the HTTP routes.
func (s *service) start() (http.Handler, error) {
	stored := map[string][]string{}
	for _, name := range s.host.Groups() {
		stored[name] = nil // opening a stored shard needs no list of hosts
	}
	if err := s.openAll(s.host.Open, stored); errors.Is(err, raftgroups.ErrClosed) {
		return nil, err
	} else if err != nil {
		log.Printf("going on without some shards; to replace a damaged one, DELETE /damaged/SHARD and PUT /shards/SHARD: %q", err)
	}
	s.started = make(chan struct{})
	go s.keepRefilling(s.refill())
	mux := http.NewServeMux()
	mux.Handle("PUT /keys/{key}", handler(s.put))
	mux.Handle("GET /keys/{key}", handler(s.get))
	mux.Handle("PUT /shards/{shard}", handler(s.join))
	mux.Handle("DELETE /shards/{shard}", handler(s.leave))
	mux.Handle("DELETE /damaged/{shard}", handler(s.discard))
	mux.Handle("/raft/", &raftadmin.HostHandler{Host: s.host}) // status page and metrics
	return mux, nil
}

// refill joins the shards that list this host as a member but are not stored here, as after the
// loss of a disk. A founder without shards creates them, but only if all other hosts have answered
// that they have none. An empty disk and silent hosts do not prove that the service is new.
func (s *service) refill() error {
	var founded []string
	if slices.ContainsFunc(s.hosts, func(address string) bool { return address != s.host.Address() }) {
		missing, err := s.host.Memberships(context.Background(), s.hosts...)
		for _, name := range s.host.Groups() {
			delete(missing, name)
		}
		if err = errors.Join(err, s.openAll(s.host.Join, missing)); err != nil || len(s.host.Groups()) > 0 {
			return err
		}
		if founded, err = s.host.FoundedGroups(context.Background(), s.hosts...); err != nil {
			return err
		}
	}
	if len(founded) > 0 || len(s.host.Groups()) > 0 || !slices.Contains(s.hosts, s.host.Address()) {
		return nil
	}
	all := map[string][]string{}
	for i := range shards {
		all[strconv.Itoa(i)] = s.hosts
	}
	return s.openAll(s.host.Open, all)
}

// keepRefilling repeats a refill that has failed with err, until one succeeds or this host stops.
func (s *service) keepRefilling(err error) {
	finishStart := sync.OnceFunc(func() { close(s.started) })
	defer finishStart()
	for tries := 1; err != nil; tries++ {
		if len(s.host.Groups()) > 0 {
			finishStart()
		}
		select {
		case <-s.host.Done():
			return
		case <-time.After(min(time.Duration(tries)*100*time.Millisecond, 5*time.Second)):
		}
		if err = s.refill(); err != nil && tries%20 == 0 {
			log.Printf("some shards are still missing: %q", err)
		}
	}
}

// starter is the type of Host.Open and Host.Join.
type starter func(shard string, fsm raft.FSM, hosts ...string) (*raftnode.Node, error)

// openAll starts many shards at once, each with its list of hosts.
func (s *service) openAll(start starter, lists map[string][]string) (err error) {
	results := make(chan error)
	for shard, hosts := range lists {
		go func() { results <- s.open(start, shard, hosts) }()
	}
	for range lists {
		err = errors.Join(err, <-results)
	}
	return err
}

func (s *service) open(start starter, shard string, hosts []string) error {
	t := &table{values: map[string][]byte{}}
	_, err := start(shard, t, hosts...)
	if err == nil {
		s.tables.Store(shard, t)
	}
	return err
}

// find returns this host's replica of a shard. It waits while the host is looking for its shards.
func (s *service) find(ctx context.Context, shard string) (*raftnode.Node, *table, error) {
	t, ok := s.tables.Load(shard)
	if !ok {
		select {
		case <-s.started:
			t, ok = s.tables.Load(shard)
		case <-ctx.Done():
		}
	}
	if node := s.host.Node(shard); ok && node != nil {
		return node, t.(*table), nil
	}
	return nil, nil, fmt.Errorf("shard %s is not on this host: ask another host", shard)
}

func (s *service) put(r *http.Request) ([]byte, error) {
	value, readErr := io.ReadAll(http.MaxBytesReader(nil, r.Body, 1<<20))
	node, _, err := s.find(r.Context(), shardOf(r.PathValue("key")))
	if err = errors.Join(readErr, err); err == nil {
		_, _, err = node.Propose(r.Context(), setCommand(r.PathValue("key"), value))
	}
	return nil, err
}

func (s *service) get(r *http.Request) ([]byte, error) {
	node, t, err := s.find(r.Context(), shardOf(r.PathValue("key")))
	if err != nil {
		return nil, err
	}
	// After ReadIndex, the table contains all acknowledged writes.
	_, err = node.ReadIndex(r.Context())
	return t.get(r.PathValue("key")), err
}

// join adds this host to a shard, and returns when the leader has made it a voter.
func (s *service) join(r *http.Request) ([]byte, error) {
	shard := r.PathValue("shard")
	if i, _ := strconv.Atoi(shard); strconv.Itoa(max(i, 0)%shards) != shard {
		return nil, fmt.Errorf("the shard must be a number from 0 to %d", shards-1)
	}
	// This host may have been removed from the shard while it was down.
	if old := s.host.Node(shard); old != nil {
		if err := old.Shutdown(r.Context()); err != nil {
			return nil, err
		}
	}
	if err := s.open(s.host.Join, shard, s.hosts); err != nil {
		return nil, err
	}
	return nil, s.host.WaitJoined(r.Context(), shard)
}

// leave removes this host from a shard, and deletes the local copy.
func (s *service) leave(r *http.Request) ([]byte, error) {
	shard := r.PathValue("shard")
	node, _, err := s.find(r.Context(), shard)
	if err != nil {
		return nil, err
	}
	_ = node.LeadershipTransfer().Error() // the transfer fails on a follower, which is harmless
	if err := node.HaveServerRemoved(r.Context(), node.Status().ID); err != nil {
		return nil, err
	}
	s.tables.Delete(shard)
	return nil, errors.Join(node.Shutdown(r.Context()), s.host.Remove(shard))
}

// discard deletes the damaged copy of a shard. That is left to an operator, because the copy may be
// the last one.
func (s *service) discard(r *http.Request) ([]byte, error) {
	shard := r.PathValue("shard")
	if !slices.Contains(s.host.Status().Damaged, shard) {
		return nil, fmt.Errorf("shard %s is not damaged on this host", shard)
	}
	return nil, s.host.Remove(shard)
}

// handler is an HTTP handler that responds with the bytes or the error that the function returns.
type handler func(*http.Request) ([]byte, error)

func (h handler) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	if body, err := h(r); err != nil {
		http.Error(w, err.Error(), http.StatusServiceUnavailable)
	} else {
		w.Header().Set("Content-Type", "application/octet-stream") // or a browser could run a value as a page
		w.Write(body)
	}
}

func main() {
	dir := flag.String("dir", "data", "the host's `directory`")
	web := flag.String("http", "127.0.0.1:8001", "the `address` of the service")
	addr := flag.String("raft", "127.0.0.1:7001", "the Raft `address` of this host; the arguments are the Raft addresses of the founding hosts")
	flag.Parse()
	host, err := raftgroups.Open(raftgroups.Config{ID: "host-" + *addr, Dir: *dir, Advertise: *addr, Secret: os.Getenv("RAFT_SECRET")})
	if err != nil {
		log.Fatal(err)
	}
	routes, err := (&service{host: host, hosts: flag.Args()}).start()
	if err != nil {
		log.Fatal(err)
	}
	go func() { log.Fatal(http.ListenAndServe(*web, routes)) }()
	<-host.Done() // only a failed disk stops the host
	log.Fatal(host.Err())
}

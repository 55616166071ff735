package main

import (
	"context"
	"errors"
	"flag"
	"log"
	"net/http"
	"os"
	"os/signal"
	"syscall"
	"time"

	"github.com/hashicorp/raft/raftnode"
	"github.com/hashicorp/raft/raftstate"
)

func main() {
	dir := flag.String("dir", "data", "the server's `directory`")
	web := flag.String("http", "127.0.0.1:8001", "the `address` of the service")
	addr := flag.String("raft", "", "the `address` for the other servers; those of all of them are the arguments")
	flag.Parse()
	replica, err := machine.Open(raftnode.Config{Dir: *dir, Advertise: *addr, Join: flag.Args(), Secret: os.Getenv("RAFT_SECRET")})
	if err != nil {
		log.Fatal(err)
	}
	stopping, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	server := &http.Server{Addr: *web, Handler: routes(stopping, replica, os.Getenv("LOCKS_ADMIN_TOKEN")), ReadHeaderTimeout: callTimeout}
	served := make(chan error, 1)
	go func() { served <- server.ListenAndServe() }()
	go lead(stopping, replica)
	select {
	case <-stopping.Done():
	case <-replica.Node.Done():
	case err = <-served:
	}
	stop()
	ctx, cancel := context.WithTimeout(context.Background(), 4*callTimeout)
	defer cancel()
	if err := errors.Join(err, replica.Node.Err(), server.Shutdown(ctx), replica.Node.Shutdown(ctx)); err != nil {
		log.Fatal(err)
	}
}

// lead runs jobs on the leader only. A deposed leader may run them once more, so an effect that
// must happen exactly once belongs in a command.
func lead(ctx context.Context, replica *raftstate.Replica[State]) {
	_ = replica.Node.RunAsLeader(ctx, func(ctx context.Context, _ uint64) { // main handles the node's end
		for {
			upgrade(ctx, replica) // A server may be down when the first request comes.
			if !replica.Local().IsUpgraded2 {
				_, _ = raftstate.Call(ctx, replica, Upgrade2{}) // It fails while a server is old or silent.
			}
			if s, err := replica.Read(ctx); err == nil {
				log.Printf("%d sessions are open, and %d locks are held", s.Sessions.Len(), s.Leases.Len())
			}
			select {
			case <-time.After(10 * time.Second):
			case <-ctx.Done():
				return
			}
		}
	})
}

// Ledger keeps accounts in shards that move to new hosts, and are rebuilt when a host is lost. Its
// arguments are the seeds: the Raft addresses of some hosts, the same everywhere. See README.md.
package main

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"log"
	"net/http"
	"os"
	"os/signal"
	"strings"
	"syscall"
	"time"

	"github.com/hashicorp/raft/examples/ledger/internal/fleet"
)

func main() {
	var c fleet.Config
	flag.StringVar(&c.Host.ID, "id", "", "the `name` of this host")
	flag.StringVar(&c.Zone, "zone", "", "the `name` of its zone")
	flag.StringVar(&c.Host.Dir, "dir", "data", "its `directory`")
	flag.StringVar(&c.Host.Advertise, "raft", "127.0.0.1:7001", "its `address` for other hosts")
	flag.StringVar(&c.Endpoint, "url", "", "the `URL` to which other hosts redirect clients, if that is not the address of -http")
	flag.IntVar(&c.Shards, "shards", 16, "the `number` of shards, which never changes")
	flag.DurationVar(&c.DeadAfter, "dead-after", 10*time.Minute, "the silence after which a host's replicas are rebuilt elsewhere")
	flag.DurationVar(&c.Host.Silence, "silence", 3*time.Second, "the silence after which a host's shards elect other leaders")
	httpAddress := flag.String("http", "127.0.0.1:8001", "its `address` for clients")
	tokenFile := flag.String("token-file", "token", "the `file` with the operator's token")
	flag.Parse()
	c.Host.Secret = os.Getenv("RAFT_SECRET")
	c.Seeds, c.Endpoint = flag.Args(), cmp.Or(c.Endpoint, "http://"+*httpAddress)

	content, err := os.ReadFile(*tokenFile)
	token := strings.TrimSpace(strings.TrimPrefix(string(content), "\uFEFF"))
	if token == "" {
		log.Fatalf("put a secret for the operator's routes in the file of -token-file: %v", cmp.Or(err, errors.New("the file is empty")))
	}
	f, err := fleet.Open(c, ledger)
	if err != nil {
		log.Fatal(err)
	}
	server := &http.Server{Addr: *httpAddress, Handler: newHandler(f, token), ReadHeaderTimeout: 10 * time.Second}
	go func() { log.Fatal(server.ListenAndServe()) }()
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	select {
	case <-ctx.Done():
	case <-f.Host.Done():
	}
	if err := errors.Join(f.Host.Close(context.Background()), f.Host.Err()); err != nil {
		log.Fatal(err)
	}
}

// Command tickets hands out numbers, each exactly once, even if servers fail. It is an example of a
// service that serves its own gRPC API on the port that Raft uses. README.md says how to run it.
package main

import (
	"context"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"strings"
	"syscall"

	"github.com/hashicorp/raft"
)

//go:generate protoc --go_out=paths=source_relative:. --go-grpc_out=paths=source_relative:. ticketspb/tickets.proto

const defaultCluster = "n1=127.0.0.1:7001,n2=127.0.0.1:7002,n3=127.0.0.1:7003"

func main() {
	cluster := flag.String("cluster", defaultCluster, "all `servers` as NAME=HOST:PORT, separated by commas; servers and clients use the same addresses")
	serve := flag.String("serve", "", "run the server with this `name`")
	data := flag.String("data", "data", "`directory` in which each server gets a subdirectory")
	take := flag.Int("take", 0, "run as a client, and take this number of `tickets`")
	var files tlsFiles
	flag.StringVar(&files.authority, "ca", "", "`file` with the certificate of the cluster's CA, which turns TLS on")
	flag.StringVar(&files.certificate, "cert", "", "`file` with this server's certificate and key")
	flag.Parse()

	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	servers, err := parseCluster(*cluster)
	switch {
	case err != nil:
	case *serve != "":
		err = runServer(ctx, raft.ServerID(*serve), servers, *data, files)
	case *take > 0:
		err = takeTickets(ctx, servers, *take, files)
	default:
		err = fmt.Errorf("either -serve or -take is required; see -help")
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, "tickets:", err)
		os.Exit(1)
	}
}

// parseCluster parses a list of servers of the form NAME=HOST:PORT, separated by commas.
func parseCluster(text string) ([]raft.Server, error) {
	var servers []raft.Server
	for server := range strings.SplitSeq(text, ",") {
		id, address, ok := strings.Cut(server, "=")
		if !ok {
			return nil, fmt.Errorf("-cluster: %q is not NAME=HOST:PORT", server)
		}
		servers = append(servers, raft.Server{ID: raft.ServerID(id), Address: raft.ServerAddress(address)})
	}
	return servers, nil
}

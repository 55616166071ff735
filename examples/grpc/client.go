package main

import (
	"context"
	"crypto/rand"
	"fmt"
	"time"

	"github.com/hashicorp/raft"

	"github.com/hashicorp/raft/examples/grpc/leader"
	pb "github.com/hashicorp/raft/examples/grpc/ticketspb"
)

const (
	callTimeout = 30 * time.Second       // long enough for the cluster to find a new leader
	pause       = 100 * time.Millisecond // the pause between two tickets
)

// takeTickets takes n tickets one after the other and prints them. It then prints how many tickets
// the cluster has given out in total.
func takeTickets(ctx context.Context, servers []raft.Server, n int, files tlsFiles) error {
	dialing, err := files.clientOption()
	if err != nil {
		return err
	}
	var addresses []string
	for _, server := range servers {
		addresses = append(addresses, string(server.Address))
	}
	conn := leader.NewConn(addresses, dialing)
	defer conn.Close()
	client := pb.NewTicketsClient(conn)
	for range n {
		// All attempts use the same request ID, so that the service can recognize a request that it
		// has already served.
		request := &pb.TakeRequest{RequestId: rand.Text()}
		call, cancel := context.WithTimeout(ctx, callTimeout)
		ticket, err := client.Take(call, request)
		cancel()
		if err != nil {
			return fmt.Errorf("request %s: %w", request.GetRequestId(), err)
		}
		fmt.Println("ticket", ticket.GetNumber())
		time.Sleep(pause)
	}
	call, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	last, err := client.Last(call, &pb.LastRequest{})
	if err != nil {
		return err
	}
	fmt.Println("taken so far:", last.GetNumber())
	return nil
}

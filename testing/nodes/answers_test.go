package nodes

import (
	"context"
	"io"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/private"
	"github.com/hashicorp/raft/internal/testkit/simnet"
)

// A transport that is closed right after AwaitAnswers has answered the commands that had begun to
// arrive. It waits for no other request, and not for ever.
func TestAwaitAnswers(t *testing.T) {
	const arrival = 200 * time.Millisecond // about half the time that a request needs
	for _, tt := range []struct {
		about           string
		kind            raft.ForwardKind
		takes, patience time.Duration
		isAnswered      bool
		least, most     time.Duration
	}{
		{"commands", raft.ForwardCommands, time.Second, time.Hour, true, time.Second, 2*time.Second - 1},
		{"hung commands", raft.ForwardCommands, time.Minute, time.Hour, false, 2 * time.Second, 2 * time.Second},
		{"a context that ends", raft.ForwardCommands, time.Minute, time.Second, false, time.Second, time.Second},
		{"another request", raft.ForwardAddServer, time.Minute, time.Hour, false, 0, 2 * arrival},
	} {
		for _, isShared := range []bool{false, true} {
			synctest.Test(t, func(t *testing.T) {
				network := simnet.New()
				network.SetRate("a", "b", 1<<20)
				listen := func(addr string) *raft.NetworkTransport {
					return raft.NewNetworkTransport(network.Listen(addr), 1, time.Hour, io.Discard)
				}
				a, b := listen("a"), listen("b")
				defer time.Sleep(time.Minute)
				defer a.Close()
				var sender, receiver raft.WithForwarding = a, b
				if isShared {
					sender, _ = a.Group("g")
					receiver, _ = b.Group("g")
				}
				receiver.SetForwardHandler(func(rpc raft.RPC) {
					time.AfterFunc(tt.takes, func() { rpc.Respond(new(raft.ForwardResponse), nil) })
				})
				sent := make(chan error, 1)
				go func() {
					sent <- sender.Forward(t.Context(), "b", "b", &raft.ForwardRequest{Kind: tt.kind, Commands: [][]byte{make([]byte, 400<<10)}}, new(raft.ForwardResponse))
				}()
				time.Sleep(arrival)
				ctx, cancel := context.WithTimeout(t.Context(), tt.patience)
				defer cancel()
				began := time.Now()
				private.AwaitAnswers(ctx, receiver)
				if isShared { // a host waits again before it closes its port
					private.AwaitAnswers(t.Context(), b)
				}
				took := time.Since(began)
				b.Close()
				if err := <-sent; (err == nil) != tt.isAnswered || took < tt.least || took > tt.most {
					t.Errorf("%s, shared %t: the wait takes %v, and Forward returns %v", tt.about, isShared, took, err)
				}
			})
		}
	}
}

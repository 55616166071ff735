package leader

import (
	"context"
	"errors"
	"net"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/status"

	pb "github.com/hashicorp/raft/examples/grpc/ticketspb"
)

// server is the behaviour of a fake server: the function returns the error for each call of Take,
// or nil for success.
type server func(context.Context) error

type service struct {
	pb.UnimplementedTicketsServer
	answer server
}

func (s service) Take(ctx context.Context, _ *pb.TakeRequest) (*pb.Ticket, error) {
	return &pb.Ticket{}, s.answer(ctx)
}

// nowhere is an address that refuses connections.
const nowhere = "127.0.0.1:1"

// serve starts a fake server and returns its address. If s is nil, it returns an address that
// refuses connections.
func serve(t *testing.T, s server) string {
	t.Helper()
	if s == nil {
		return nowhere
	}
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	g := grpc.NewServer()
	pb.RegisterTicketsServer(g, service{answer: s})
	go g.Serve(l)
	t.Cleanup(g.Stop)
	return l.Addr().String()
}

func TestInvoke(t *testing.T) {
	var (
		errFollower = errors.New("not the leader")
		errLost     = status.Error(codes.Unavailable, "leadership lost")
		errBad      = status.Error(codes.InvalidArgument, "bad request")
	)
	leads := func(context.Context) error { return nil }
	knowsNobody := func(context.Context) error { return Redirect("", errFollower) }
	loses := func(context.Context) error { return errLost }
	hangs := func(ctx context.Context) error { <-ctx.Done(); return ctx.Err() }
	address := serve(t, leads)
	knows := func(context.Context) error { return Redirect(address, errFollower) }
	var calls atomic.Int32
	losesOnce := func(ctx context.Context) error {
		if calls.Add(1) == 1 {
			return errLost
		}
		return knowsNobody(ctx)
	}

	success := func(err error) bool { return err == nil }
	refusal := func(err error) bool { return status.Code(err) == codes.InvalidArgument }
	unknown := func(err error) bool { return errors.Is(err, ErrOutcomeUnknown) }
	notDone := func(err error) bool { return errors.Is(err, context.DeadlineExceeded) && !unknown(err) }
	const long, short = time.Minute, 300 * time.Millisecond

	for _, tt := range []struct {
		name    string
		servers []server
		timeout time.Duration
		want    func(error) bool
	}{
		{"a follower names the leader", []server{knows}, long, success},
		{"a follower knows no leader, the next server leads", []server{knowsNobody, leads}, long, success},
		{"a server is down, the next leads", []server{nil, leads}, long, success},
		{"a server hangs, the next leads", []server{hangs, leads}, long, success},
		{"the leader is deposed, the next server leads", []server{loses, leads}, long, success},
		{"the leader refuses the request", []server{func(context.Context) error { return errBad }}, long, refusal},
		{"nobody leads", []server{knowsNobody, knowsNobody}, short, notDone},
		{"nobody is there", []server{nil, nil}, short, notDone},
		{"the leader is deposed, nobody follows", []server{losesOnce}, short, unknown},
		{"the leader hangs", []server{hangs}, short, unknown},
	} {
		t.Run(tt.name, func(t *testing.T) {
			t.Parallel()
			var addresses []string
			for _, s := range tt.servers {
				addresses = append(addresses, serve(t, s))
			}
			conn := NewConn(addresses, grpc.WithTransportCredentials(insecure.NewCredentials()))
			defer conn.Close()
			take := func() error {
				ctx, cancel := context.WithTimeout(t.Context(), tt.timeout)
				defer cancel()
				_, err := pb.NewTicketsClient(conn).Take(ctx, &pb.TakeRequest{})
				return err
			}
			err := take()
			// If the deadline passes during an attempt instead of between two attempts, the call
			// correctly reports an unknown outcome. Repeat the call in that case.
			for tries := 0; tries < 20 && tt.timeout == short && unknown(err) && !tt.want(err); tries++ {
				err = take()
			}
			if !tt.want(err) {
				t.Error(err)
			}
		})
	}
}

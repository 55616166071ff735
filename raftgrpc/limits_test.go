package raftgrpc

import (
	"errors"
	"testing"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// The transport lowers its estimate of a server's message size limit only when gRPC reports an
// oversized message. The estimate never drops below minMessage.
func TestLearnLimits(t *testing.T) {
	for _, tt := range []struct {
		err  error
		want int
	}{
		{nil, maxMessage},
		{errors.New("received message larger than max (9 vs. 5000)"), maxMessage},
		{status.Error(codes.ResourceExhausted, "other large requests are arriving"), maxMessage},
		{status.Error(codes.ResourceExhausted, "grpc: received message larger than max (9000000 vs. 8000000)"), maxMessage},
		{status.Error(codes.ResourceExhausted, "grpc: received message larger than max (9000 vs. 5000)"), 5000},
		{status.Error(codes.ResourceExhausted, "grpc: message after decompression larger than max (9000 vs. 5000)"), 5000},
		{status.Error(codes.ResourceExhausted, "grpc: received message after decompression larger than max 5000"), 5000},
		{status.Error(codes.ResourceExhausted, "grpc: received message larger than max (9 vs. 0)"), minMessage},
	} {
		var l messageLimits
		lower := l.learn("a", tt.err)
		if got := l.of("a"); got != tt.want || lower != (got < maxMessage) || l.of("b") != maxMessage || l.learn("a", tt.err) {
			t.Errorf("after %v: limit %d, want %d", tt.err, got, tt.want)
		}
	}
}

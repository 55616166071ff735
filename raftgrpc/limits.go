package raftgrpc

import (
	"regexp"
	"strconv"
	"sync"

	"github.com/hashicorp/raft"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

const (
	// maxMessage is gRPC's default limit on the size of a received message.
	maxMessage = 4 << 20

	// minMessage is the lowest message limit assumed for a server. Below it not even a vote request
	// would fit.
	minMessage = 1 << 10

	// maxLimits bounds the number of servers whose limit is remembered. When that number is
	// reached, all remembered message size limits are dropped and must be learned again.
	maxLimits = 1000
)

// messageLimits remembers the message size limits of other servers. A server reveals its limit only
// in the error for a message that exceeds it.
type messageLimits struct {
	mu    sync.Mutex
	known map[raft.ServerAddress]int // only limits below maxMessage
}

// of returns the size in bytes of the largest message that a server accepts, or gRPC's default if
// no lower limit is known.
func (l *messageLimits) of(server raft.ServerAddress) int {
	l.mu.Lock()
	defer l.mu.Unlock()
	if limit, ok := l.known[server]; ok {
		return limit
	}
	return maxMessage
}

// refusal matches gRPC's error for a message that is too large, before or after decompression.
var refusal = regexp.MustCompile(`larger than max \(?(?:\d+ vs\. )?(\d+)`)

// learn remembers a server's message size limit if err is a "message too large" error that names
// it. It returns true if the limit is lower than previously known, so that resending in smaller
// messages can succeed.
func (l *messageLimits) learn(server raft.ServerAddress, err error) bool {
	if status.Code(err) != codes.ResourceExhausted {
		return false
	}
	named := refusal.FindStringSubmatch(status.Convert(err).Message())
	if named == nil {
		return false
	}
	limit, err := strconv.Atoi(named[1])
	if limit = max(limit, minMessage); err != nil || limit >= l.of(server) {
		return false
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.known == nil || len(l.known) >= maxLimits {
		l.known = make(map[raft.ServerAddress]int)
	}
	l.known[server] = limit
	return true
}

// piece returns a buffer for one chunk of a snapshot or large request: size bytes, or fewer if the
// server's message limit requires it.
func (l *messageLimits) piece(server raft.ServerAddress, size int) []byte {
	return make([]byte, min(size, l.of(server)-maxPieceOverhead))
}

package raftgrpc

import (
	"fmt"
	"regexp"
	"strconv"
	"strings"
	"sync"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/dial"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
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
var refusal = regexp.MustCompile(`larger than max \(?(?:(\d+) vs\. )?(\d+)`)

// sizesIn returns the limit that err names, and the least size of the refused message, if err says
// that a message is too large.
func sizesIn(err error) (limit, refused int, ok bool) {
	if status.Code(err) != codes.ResourceExhausted {
		return 0, 0, false
	}
	named := refusal.FindStringSubmatch(status.Convert(err).Message())
	if named == nil {
		return 0, 0, false
	}
	refused, _ = strconv.Atoi(named[1]) // After decompression, gRPC names only the limit.
	limit, err = strconv.Atoi(named[2])
	return max(limit, minMessage), max(refused, limit), err == nil
}

// A reply is what has come back from a failed call, besides its error.
type reply struct{ header, trailer metadata.MD }

// judge looks at the error of a call whose messages had at most sent bytes. gRPC has the same words
// for a request that is too large and for such an answer, but only the first proves that the
// request was not handled. judge reports whether there is that proof, and learns the limit. If the
// answer was too large, the returned error matches [dial.ErrAnswerRefused].
func (l *messageLimits) judge(server raft.ServerAddress, sent int, got reply, err error) (isUnhandled bool, _ error) {
	limit, refused, ok := sizesIn(err)
	if !ok {
		return false, err
	}
	// A proxy passes on its own refusal of an answer as it would a server's refusal of the request.
	// Only the size tells them apart, and compression may have made the request a little larger.
	mayBeRequest := refused <= sent+sent/64+maxPieceOverhead
	// An answer that the client refuses has come after a header, and a server's refusal to send one
	// comes in a trailer.
	isSenderRefusing := strings.Contains(status.Convert(err).Message(), "trying to send")
	isUnhandled = mayBeRequest && len(got.header) == 0 && !(isSenderRefusing && len(got.trailer) > 0)
	if !isUnhandled && sent <= limit {
		return false, fmt.Errorf("%w: raise grpc.MaxSendMsgSize on the server, or grpc.MaxCallRecvMsgSize on the client: %w", dial.ErrAnswerRefused, err)
	}
	l.learn(server, err)
	return isUnhandled, err
}

// learn remembers a server's message size limit if err is a "message too large" error that names
// it. It returns true if the limit is lower than previously known, so that resending in smaller
// messages can succeed.
func (l *messageLimits) learn(server raft.ServerAddress, err error) bool {
	limit, _, ok := sizesIn(err)
	if !ok || limit >= l.of(server) {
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

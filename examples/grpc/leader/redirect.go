package leader

import (
	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

const (
	notLeader     = "NOT_LEADER" // the ErrorInfo.Reason in the gRPC error that Redirect returns
	leaderAddress = "leader"     // the key of the leader's address in ErrorInfo.Metadata
)

// Redirect returns the error with which a server refuses a call, for example because it is not the
// leader. The error promises that the call has had no effect and will have none. leader is the
// leader's address, or "" if it isn't known.
func Redirect(leader string, reason error) error {
	refusal := status.New(codes.Unavailable, reason.Error())
	detailed, err := refusal.WithDetails(&errdetails.ErrorInfo{
		Reason:   notLeader,
		Domain:   "raft",
		Metadata: map[string]string{leaderAddress: leader},
	})
	if err != nil {
		return refusal.Err()
	}
	return detailed.Err()
}

// redirected reports whether err was made by [Redirect], and returns the leader's address from it.
func redirected(err error) (leader string, refused bool) {
	for _, detail := range status.Convert(err).Details() {
		if info, ok := detail.(*errdetails.ErrorInfo); ok && info.GetReason() == notLeader {
			return info.GetMetadata()[leaderAddress], true
		}
	}
	return "", false
}

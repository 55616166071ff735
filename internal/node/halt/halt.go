// Package halt has the response by which a state machine says that it has not applied an entry.
// Wrappers of state machines in other packages recognize it by its type.
package halt

// Response is the result of raft.Halt.
type Response struct{ Cause error }

// Find returns the first halt Response among a batch's results, together with its position. It
// returns nil if there is none.
func Find(responses []any) (*Response, int) {
	for i, response := range responses {
		if h, ok := response.(*Response); ok {
			return h, i
		}
	}
	return nil, 0
}

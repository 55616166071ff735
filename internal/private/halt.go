package private

// This file has the response by which a state machine says that it has not applied an entry.
// Wrappers of state machines in other packages recognize it by its type.

// Halt is the result of raft.Halt.
type Halt struct{ Cause error }

// FindHalt returns the first halt Response among a batch's results, together with its position. It
// returns nil if there is none.
func FindHalt(responses []any) (*Halt, int) {
	for i, response := range responses {
		if h, ok := response.(*Halt); ok {
			return h, i
		}
	}
	return nil, 0
}

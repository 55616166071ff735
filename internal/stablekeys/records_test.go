package stablekeys

import "testing"

// The server ID in LastVoteID counts only for the vote with the same term and address, because hashicorp/raft may have
// stored a later vote without updating that key.
func TestVoteIDBelongsToOneVote(t *testing.T) {
	record := Vote{Term: 5, Address: "10.0.0.1:7000", ID: "n1"}.Encode()
	for vote, want := range map[Vote]string{
		{Term: 5, Address: "10.0.0.1:7000"}: "n1",
		{Term: 6, Address: "10.0.0.1:7000"}: "",
		{Term: 5, Address: "10.0.0.2:7000"}: "",
	} {
		if got := vote.decodeID(record); got != want {
			t.Errorf("the vote %+v gets the ID %q, want %q", vote, got, want)
		}
	}
}

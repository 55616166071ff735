package stablekeys

import "testing"

// The server ID in LastVoteID is valid only if the term and address stored with the ID match the
// stored vote. hashicorp/raft does not update LastVoteID, so the ID is stale once hashicorp/raft
// has stored a later vote.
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

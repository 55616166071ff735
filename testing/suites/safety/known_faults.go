package main

import "github.com/hashicorp/raft/testing/suites/safety/words"

// knownFaults lists the promises that this library still breaks. Each of them needs an operator's
// mistake or a part that breaks its contract, so the library has at most a message for it. Some
// also need a limited stable store, or a server of hashicorp/raft.
var knownFaults = []excuse{
	{
		symptoms: "lost-write stale-read", history: `recoveralone:`, circumstance: words.JoinedStray,
		reason: "an empty server joins the recovered cluster on its list, and the player's clients follow it there",
		way:    "A server is recovered alone while its cluster runs",
	},
	{
		symptoms: "lost-write stale-read", history: `recoveralone:\S+ (\S+ )*recover:A`, circumstance: words.StrayLed,
		reason: "the server that has led alone has the greatest last term, so its state replaces the others'",
		way:    "A recovery of several servers elects the wrong one",
	},
	{
		symptoms: "lost-write stale-read", history: `recoveralone:.* recoveralone:.* recover:[FS]`, circumstance: words.StrayLed,
		reason: "two such recoveries leave the cluster without a leader, so it votes for a server that has led alone and now lists all",
		way:    "A recovery of several servers elects the wrong one",
	},
	{
		symptoms: "lost-write stale-read", history: ` hashicorp .*recoveralone:.* recoveralone:`, circumstance: words.StrayLed,
		reason: "the second such recovery costs the cluster its majority, and the first server, which runs hashicorp/raft, then leads alone",
		way:    "A server is recovered alone while its cluster runs",
	},
	{
		symptoms: "no-start no-writes left-behind", circumstance: words.PushedOut,
		reason: "the service's store has deleted its whole snapshots, on the schedule of hashicorp/raft",
	},
	{
		symptoms: "diverged lost-write stale-read", unless: "ondisk",
		history:      `^1 ` + notGrowing + `nopersist:\S+ ` + notGrowing + `recover|nopersist:.* (recoveralone|survive)`,
		circumstance: words.PushedOut,
		reason:       "RecoverCluster accepts a failed snapshot for a cluster of one if the store has no other, and logs an error",
		way:          "An incomplete snapshot is used",
	},
	{
		symptoms: "diverged lost-write stale-read no-start", history: `crash-(close|list|set|persist)|hungdisk`, circumstance: words.KeptFailed,
		reason: "the process may end after Persist has closed a failed snapshot, and before the node can record that",
		way:    "An incomplete snapshot is used",
	},
	{
		symptoms: "diverged lost-write stale-read no-start no-writes left-behind", history: ` fewkeys `, circumstance: words.RestartedAfterFailed,
		reason: "a stable store that refuses added keys keeps no record of a failed snapshot",
		way:    "An incomplete snapshot is used",
	},
	{
		symptoms: "diverged lost-write stale-read", circumstance: words.HashicorpKeptFailed,
		reason: "hashicorp/raft stores a failed snapshot with a valid checksum and no record, so it looks complete after an upgrade",
		way:    "An incomplete snapshot is used",
	},
	{
		symptoms: "diverged lost-write stale-read left-behind", history: ` fewkeys `, circumstance: words.Unrestored,
		reason: "a stable store that refuses added keys keeps no record that the FSM has yet to restore a received snapshot",
		way:    "A state on disk does not match the log",
	},
	{
		symptoms: "leads-alone " + anyDamage, history: ` (fewkeys|hashicorp) `, circumstance: words.AloneInFault,
		reason: "a member with a list of one, and without the mark that it has followed, waits only ten seconds for a leader",
		way:    "A server leads by a wrong configuration",
	},
	{
		symptoms: "leads-alone " + anyDamage, history: ` (fewkeys|hashicorp) `, circumstance: words.AloneAfterVote,
		reason: "without that mark and the candidate's ID, a member's vote may be that of a sole voter at its former address",
		way:    "A server leads by a wrong configuration",
	},
	{
		symptoms: anyDamage, history: ` hashicorp `, circumstance: words.OlderLedAlone,
		reason: "a member with a list of one leads as soon as it misses its leader, if it runs hashicorp/raft",
		way:    "A server leads by a wrong configuration",
	},
	{
		symptoms: anyDamage, history: `wipeshort:\S+ (\S+ )*wipe(short|boot)|wipeboot:\S+ (\S+ )*wipeshort`, circumstance: words.ForgottenTermLedTwice,
		reason: "two servers with new disks are a majority of a list that lacks the leader, and elect another",
		way:    "A server leads by a wrong configuration",
	},
	{
		symptoms: "dies", history: ` hashicorp .*(growlone|` + wrongList + `):`, evidence: "^log not found$",
		reason: "a server of hashicorp/raft that has led alone panics when a snapshot has replaced its entries",
	},
}

const notGrowing = `(grown |[^g]\S* )*` // words that add no server

// Package logbase answers one question about a stopped server: which stored snapshot does its log
// continue, and must its FSM restore that snapshot? Every start, recovery and tool asks [Decide].
// The package sees no node and no store.
//
// Ordinarily the answer is the first snapshot that the store lists. But the paper treats storing a
// snapshot and loading it as one step, and here they are two, of which the second can fail. Suppose
// that B stores its leader's snapshot, and its FSM refuses that. B goes on with its old log, and
// acknowledges more entries. If a start then used the snapshot, it would discard them.
//
// # Strays
//
// A stray is a stored snapshot from a leader or a user that the log does not continue. The [Record]
// names the strays, and the base, which is the snapshot that the log did continue. A stray is
// pending while it is on its way into the FSM, and dropped once the server has gone on without it.
// All other snapshots are trusted: the server's own, which are recorded nowhere, and those of
// hashicorp/raft, which keeps no record.
//
// # Invariants
//
//  1. A stray is recorded before the store can list it, and as dropped before any entry that was
//     accepted without it. The node calls [Record.Settle] before each write.
//  2. A dropped stray never replaces a log that is more up to date.
//  3. The chosen snapshot and its log reach the newest snapshot that the server may have
//     acknowledged.
//  4. An FSM that keeps its state is in doubt from before the restore of a listed stray until that
//     restore has ended. A start then restores a snapshot, or refuses while the stray may be there.
//     If a start or a rollback sets the FSM back behind another snapshot, the doubt lasts until
//     a start has restored that snapshot, or the FSM has made one that replaces it.
//
// # Decisions
//
// Each rule has rows under its name in TestDecide. First each snapshot gets its role:
//
//	base         The base is trusted, even under a new ID, or while a copy of it is a stray.
//	pending      A snapshot that is recorded as closing or stored is pending.
//	dropped      A snapshot that is recorded as dropped is dropped.
//	renamed      If the stray is known by its last entry, so is another there that is not listed before it.
//	recovered    With an empty log that other one may be a recovery's, so it is pending.
//	former terms A trusted one is not the newest if hashicorp/raft has begun its terms again since.
//
// A state replacement (R39) then decides which log and which snapshots count:
//
//	copy         Until the leader's snapshot is stored, the log is an unfinished copy, and counts as empty.
//	outlived     But the log is kept if hashicorp/raft has run since.
//	abandoned    Once that snapshot is stored, those of the former history don't count.
//
// The first snapshot in the store's order is used that none of these rules passes over:
//
//	passed       It is dropped. Two rules make an exception:
//	continued      The log begins right after it, because hashicorp/raft has used it.
//	stand-in       The store has removed the base, and the stray costs no entry.
//	contradicted The server has reached a later term at or below its index, and it is not pending.
//	redundant    It is unfinished, and an older snapshot and the log have the same entries.
//	broken       It is damaged, or the caller has tried it in vain.
//	old members  It has the members from before a recovery, whose own snapshot is broken.
//	             Another recovery may use it all the same.
//	short        It and the log don't reach the newest snapshot. Two rules make an exception:
//	held           A DurableFSM that is being recovered reaches that snapshot, and keeps its state.
//	tolerated      The caller only inspects, or a start finds no term, so that the log may be in memory.
//
// The FSM restores that snapshot, unless it keeps its state, and this is no recovery. Even then
// it does so in two cases:
//
//	doubt        The record has the FSM in doubt.
//	spoilt       The store shows a stray whose restore may have stopped halfway. One that is older
//	             than the chosen snapshot counts only after a failed restore, or in a replacement.
//
// If no snapshot is left, the log must do alone. The first of these rules refuses that:
//
//	old members  A snapshot lacks only the members of a recovery, which can be repeated ([OldMembers]).
//	short        A snapshot that works is too short, or the log alone is ([OnlyCopy]).
//	none works   A snapshot has failed that the log may need, or any in a recovery ([NoneWorks]).
//	base removed Only a dropped stray is left, and it lacks entries of the log ([BaseRemoved]).
//	only stray   A start would drop a damaged stray, and the log is empty ([OnlyStray]).
//	no reset     The FSM keeps its state, and may hold a part of a stray ([MayBeRestored]).
//
// A server that goes on drops the other strays; see [Facts.After]. Two judgements are the caller's,
// since they need no record: a start takes a snapshot from a term above its own for damaged, and a
// DurableFSM skips a restore that it does not need (R27).
//
// A replay of the log begins further back than a start, with the snapshot that [Oldest] chooses.
//
// # Limits
//
// With NoSnapshotRestoreOnStart the node can't see the FSM's state, and may go on with a wrong one:
//
//   - Restore has failed halfway, and the store omits the refused snapshot from its list.
//   - The server has stopped before it restored a received snapshot, and its stable store refuses
//     added keys, or its snapshot store reuses IDs.
//   - A recovery was killed after it had restored an older snapshot, and was not repeated.
//   - The recovered log ends below the index of the FSM's state, as after a failed restore. An FSM
//     that skips entries up to its own index then skips new writes.
//   - A former member returns with writes that a recovery gave up, and restarts before the leader's
//     snapshot arrives, with a stable store that refuses added keys.
//
// The start fails if such a server has stopped during its first restore and can't use that
// snapshot, or has crashed just after the FSM refused a backup. If a restore was rolled back while
// the server was taking a snapshot, the next start restores the FSM despite the setting, unless the
// server has since applied an entry and taken another snapshot.
//
// A custom snapshot store can't delete a stray. If it drops old snapshots in Close, strays can push
// out the last good one, and the next start fails. That ordinarily takes several refusals by the
// FSM. If the store also holds the backup of a failed restore, one refusal is enough, and so is one
// failed Persist if it retains two snapshots. A leader stops if it must return to its previous
// snapshot, and a store that retains only one has just dropped that. A restart then brings back all
// writes. A group can load the backup of a failed restore at its next start, if Close and List both
// fail just as its leader loses power.
//
// Such a store also keeps a snapshot whose Persist has failed. The record passes over it, but it
// counts as complete after a kill, or after any restart if the stable store refuses added keys. A
// recovery uses it if the store has dropped the complete ones. If nothing was applied since the
// last complete snapshot, only their IDs tell the two apart. A store that gives both the same ID
// overwrites the complete one, as with hashicorp/raft. If a store has changed the complete one's
// ID, the server no longer trusts that either, and attempts a new snapshot if it has no other. It
// takes a complete one for gone only if List omits it, and Open returns fs.ErrNotExist.
//
// The included stores remove a snapshot whose Persist has closed its sink and then failed. If the
// process is killed before that, the next start still uses the snapshot if the log lacks its
// entries, or with NoSnapshotRestoreOnStart.
//
// A store may rename or merge a snapshot if its index and term stay the same. While it does so,
// List must fail rather than omit the snapshot, or a start may go on without it. The node repeats a
// failing call for 2.5 seconds, and applies no entries while a snapshot from the leader is listed
// but does not open. The first reader that it opens for such a snapshot goes to FSM.Restore.
// Closing that reader may delete the snapshot only if List then shows the FSM's live state. With a
// store that lists only that state, a restore fails while the stable store can't be written. If the
// received snapshot has filled the disk, the operator must add space or delete that snapshot.
package logbase

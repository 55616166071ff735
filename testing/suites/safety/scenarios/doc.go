// This program runs one history on one Raft library, and reports whether the library kept its
// guarantees. The driver in the parent directory builds it with several libraries and compares the
// results. The program uses only the API that hashicorp/raft v1.7.3 and this library share, so that
// one source tests both. The build tag extensions adds the histories that need API which
// hashicorp/raft v1.7.3 lacks. A process runs one history and exits, so nothing here cleans up.
//
// # Written histories
//
// A written history (history.go) is a sequence of things that operators and clients ordinarily do,
// such as replacing a disk or sending a burst of writes. It runs on a deployment, which is a
// cluster of real servers on a simulated network and simulated disks, mostly in virtual time.
// Afterwards the cluster must be well: it has a leader, accepts writes, and its members have caught
// up. The history's stage holds the network, and receives the verdict, such as safe or stalls.
//
// # Generated histories
//
// A generated history is a line in the language of package words, such as "3 old full:F:30 kill:L".
// Each word names a property of the setup (a trait), an operator's act, a fault or a crash. These
// histories use the same network, disks and deployment, and the following terms:
//
//   - The player (player.go) interprets the line. It injects the faults, and acts as the operator,
//     as the clients, and as the supervisor that restarts processes.
//   - A service (service.go) is the application around one Raft node, from its start until it
//     stops. The traits say how it uses the library, for example whether a new leader calls
//     Barrier.
//   - A computer is what outlasts a service's restarts.
//   - A stray is a server that was made a cluster of its own by mistake, with a configuration that
//     lists no other voter. Clients avoid it until it has returned to the true cluster.
//   - The ledger records what happens, and computes the score: the broken guarantees, such as a
//     lost write, a stale read or two leaders in one term, and the costs, such as outages and
//     elections.
package main

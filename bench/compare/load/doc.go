// Package load measures a replicated state machine under load, independently of the library that
// runs it. Each library has a benchmark program, called a peer. The program builds a cluster, wraps
// the cluster in a [System], and passes the System to [Write], [Read] or [Idle]. [Task] times a
// single action. [Main] parses the program's flags and prints the result as one JSON object. A
// [Child] runs a node in a separate process.
//
// The load is a closed loop: each client starts its next operation when the previous one has
// returned. Each measurement follows a warm-up, which lasts a fifth as long and is not counted. A
// [Stream] is an open loop for a workload that decides by itself when to measure and to stop.
//
// A measurement fails unless all nodes have applied the same commands in the same order, each
// exactly once. See [Machine].
//
// Measuring has a small overhead, which is the same for every library. Each operation reads the
// clock once and updates a shared histogram. A write also allocates its command.
package load

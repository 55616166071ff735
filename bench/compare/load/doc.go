// Package load measures a replicated state machine under load, independently of the library that
// runs it. Each library has a benchmark program, called a peer. The program builds a cluster, wraps
// the cluster in a [System], and passes the System to [Write], [Read] or [Idle]. [Main] parses the
// program's flags and prints the result as one JSON object. A [Child] runs a node in a separate
// process.
//
// Each client starts its next operation when the previous one has returned, unless clients arrive
// at a fixed rate. Each measurement follows a warm-up, which lasts a fifth as long and is not
// counted.
//
// A measurement fails unless all nodes have applied the same commands in the same order, each
// exactly once. See [Machine].
//
// Measuring has a small overhead, which is the same for every library. Each operation reads the
// clock once and updates a shared histogram. A write also allocates its command.
package load

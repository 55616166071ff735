// Package load measures a replicated state machine under load, independently of the library that runs it. A peer builds
// a cluster, wraps the cluster in a [System], and passes it to [Write], [Read] or [Idle]. [Task] times a single action.
// [Main] parses the peer's flags and prints the result as one JSON object. A [Child] runs a node in a separate process.
//
// The load is a closed loop: each client starts its next operation when the previous one has returned. A warm-up of a
// fifth of the measured time comes first and is not counted.
//
// A measurement fails unless all nodes have applied the same commands in the same order, each exactly once. See
// [Machine].
//
// The loop adds one reading of the clock and one update of a shared histogram to each operation. A write also allocates
// its command, with every library alike.
package load

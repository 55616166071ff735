// Package fleet places, repairs and finds the shards of a raftstate service on raftgroups hosts. It
// uses only the library's public API: copy it, and change its policy.
//
// Every host is a member of one more group, the directory, which knows the hosts. A shard's place
// is a pure function of that knowledge. There is no controller and no stored plan: in repeated
// passes, each host compares what is with what should be, and takes one step for each shard.
//
// The code keeps five invariants, which the README of the ledger explains with their limits:
//
//  1. Absence proves nothing. A missing record never erases data, and an empty disk never founds a
//     group.
//  2. Founding needs an operator's call, no record of the shard, and the word of every host that it
//     has no copy. Dead hosts count as silent until they are retired.
//  3. Erasing needs a leader of the same cluster, no older than the copy, that has committed the
//     copy's removal and has three healthy voters. Only an operator discards a copy that is damaged
//     or that disagrees with the others.
//  4. Only a host adds itself, and never while it erases.
//  5. Without the directory nothing moves, and every shard with a majority serves.
package fleet

// Package raftadmin reports the health of a cluster, advises the operator, and carries out
// administrative changes. [Main] is the raftctl command, which a service can embed as a subcommand.
// [Handler] serves a status page, metrics, backups and changes over HTTP, and [HostHandler] does so
// for a host of many groups. docs/reference/raftctl.md describes them.
package raftadmin

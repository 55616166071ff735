// Locks is a lock service on package raftstate. A lock is a lease, which expires unless its owner
// renews it. Each lease has a fencing token that is higher than all earlier ones, so a resource can
// refuse a former owner.
//
// Start one server:
//
//	go run ./examples/locks
//
// Or start three, each with its own directory and addresses, and with the same list of all three. On
// a network they also need the same output of "openssl rand -hex 32" in the variable RAFT_SECRET:
//
//	go run ./examples/locks -dir a -http 127.0.0.1:8001 -raft 127.0.0.1:7001 127.0.0.1:7001 127.0.0.1:7002 127.0.0.1:7003
//
// Any server takes any request. Use the token that the first command prints:
//
//	curl -X POST '127.0.0.1:8001/locks/door?owner=ann&ttl=60s'   # acquires: {"Owner":"ann","Token":3}
//	curl -X POST '127.0.0.1:8001/locks/door?owner=bob&ttl=60s'   # 409: the lock is held by ann
//	curl '127.0.0.1:8001/locks/door'                             # reads
//	curl '127.0.0.1:8001/locks/door?while=3' &                   # blocks until that lease ends
//	curl -X PUT '127.0.0.1:8001/locks/door?token=3&ttl=60s'      # renews
//	curl -X DELETE '127.0.0.1:8001/locks/door?token=3'           # releases
//
// An owner may rely on its lease for the ttl from the moment at which it sent its request. After
// the status 503 the outcome is unknown. A request with the header Idempotency-Key can then be
// repeated safely for five minutes, on any server.
//
// The status page is at /raft/. Backups and other changes by raftctl need the token that is in the
// server's environment variable LOCKS_ADMIN_TOKEN.
//
// The restore of a backup ends all later leases without telling their owners, and a recovery
// (raftctl recover) may lose some. Tokens keep rising through both, while the clocks are right.
package main

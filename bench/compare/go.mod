module github.com/hashicorp/raft/bench/compare

go 1.25.0

require (
	go.etcd.io/bbolt v1.4.3
	golang.org/x/sys v0.47.0
)

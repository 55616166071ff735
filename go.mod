module github.com/hashicorp/raft

go 1.27.0

require (
	github.com/armon/go-metrics v0.4.1 // Later tags belong to the module hashicorp/go-metrics.
	github.com/hashicorp/go-hclog v1.6.3
	github.com/hashicorp/go-metrics v0.6.1 // raft-boltdb v2.3.1, which users bring, does not build with v0.7.0.
	github.com/hashicorp/go-msgpack/v2 v2.1.5
	go.etcd.io/bbolt v1.5.1
	golang.org/x/sys v0.51.0
	golang.org/x/text v0.45.0
)

require (
	github.com/fatih/color v1.13.0 // indirect
	github.com/hashicorp/go-immutable-radix v1.3.1 // indirect
	github.com/hashicorp/golang-lru v0.5.0 // indirect
	github.com/mattn/go-colorable v0.1.12 // indirect
	github.com/mattn/go-isatty v0.0.14 // indirect
)

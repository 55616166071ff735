package main

// A module is a public module whose tests run a Raft library, or what is made for one.
type module struct {
	path, version string
	licence       string // its name in the first lines of the file LICENSE; never one that is not open source
	packages      string // a pattern below path, as the go command takes it
	tests         string // a regular expression for the tests that have to do with Raft
	args          []string
}

const (
	mpl    = "Mozilla Public License"
	apache = "Apache License"
)

// modules is the list. A new one is small enough to be built in a minute or two, and has
// tests that the library can fail.
var modules = []module{
	{path: "github.com/hashicorp/raft-boltdb", version: "v0.0.0-20230125174641-2a8082862702", licence: mpl, packages: "/...", tests: "."},
	{path: "github.com/hashicorp/raft-boltdb/v2", version: "v2.3.1", licence: mpl, packages: "/...", tests: "."},
	{path: "github.com/hashicorp/raft-wal", version: "v0.4.0", licence: mpl, packages: "/...", tests: "."},
	{path: "github.com/hashicorp/raft-autopilot", version: "v0.3.0", licence: mpl, packages: "/...", tests: "."},
	{path: "github.com/hashicorp/raft-snapshot", version: "v1.0.4", licence: mpl, packages: "/...", tests: "."},
	{path: "github.com/hashicorp/go-raftchunking", version: "v0.7.1", licence: mpl, packages: "/...", tests: "."},
	// The last version of Vault under an open-source licence, with its integrated storage.
	{path: "github.com/hashicorp/vault", version: "v1.14.8", licence: mpl, packages: "/physical/raft", tests: "."},
	{path: "github.com/nats-io/nats-streaming-server", version: "v0.25.6", licence: apache, packages: "/server",
		tests: "^Test(Clustering|RAFT|Raft)", args: []string{"-sql=false"}},
}

package main

// A module is a public Go module whose tests use a Raft library, or a component made for one.
type module struct {
	path, version string
	licence       string // the name at the top of its LICENSE file; must be open source
	packages      string // a package pattern for the go command, relative to the module's path
	tests         string // a regular expression for the tests that have to do with Raft
	args          []string
}

const (
	mpl    = "Mozilla Public License"
	apache = "Apache License"
)

// modules lists the modules to test. A new entry should build in a minute or two, and have
// tests that depend on the Raft library.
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

// Package recipes tests the recipes of docs/guides/raftstate-upgrades.md, in history_test.go those
// of docs/guides/leases-and-watches.md, and in replay_test.go those of docs/guides/replay.md.
//
// released_test.go has version 0 of a small service. Each upgrade has a file with a version 1 of
// that service, with any naive form of the change, and with the story that both go through. A real
// service would edit its types in place. Here each version has its own, because old and new
// binaries run in one process.
package recipes

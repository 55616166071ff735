// Package compat contains only tests. They check that a service written for hashicorp/raft and its
// stores needs only one replace line in its go.mod to build and run on this library. They also
// check that the exported API is complete, that the files of every release open, and that the
// changelog names each break of the last release.
package compat

// Package compat contains only tests. They check that a service written for hashicorp/raft and its
// stores needs only one replace line in its go.mod to build and run on this library. They also
// check that the exported API is complete.
package compat

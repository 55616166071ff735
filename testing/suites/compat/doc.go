// Package compat has only tests. They check that a service that uses hashicorp/raft and its
// stores builds and runs on this library after one replace line in its go.mod, and that the
// exported API is complete.
package compat

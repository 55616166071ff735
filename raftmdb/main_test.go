//go:build cgo

package raftmdb

import (
	"os"
	"testing"

	"github.com/hashicorp/raft/internal/leaks"
)

func TestMain(m *testing.M) {
	if role := os.Getenv(childRole); role != "" {
		beChild(role, os.Args[1])
		return
	}
	leaks.Main(m)
}

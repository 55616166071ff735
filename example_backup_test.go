package raft_test

import (
	"context"
	"errors"
	"os"

	"github.com/hashicorp/raft"
)

// This example writes a backup on any server. The previous backup is replaced only when the new one
// is complete.
func ExampleRaft_Backup() {
	var server *raft.Raft
	nightly := func(ctx context.Context) error {
		file, err := os.CreateTemp(".", "backup-*")
		if err != nil {
			return err
		}
		if err := errors.Join(server.Backup(ctx, file), file.Sync(), file.Close()); err != nil {
			return errors.Join(err, os.Remove(file.Name()))
		}
		return os.Rename(file.Name(), "backup")
	}
	_ = nightly
}

package raftadmin

import (
	"fmt"
	"net/http"
	"time"

	"github.com/hashicorp/raft"
)

// This file serves backups and restores. Both stream the archive, so neither needs a temporary file.

func (h *Handler) backup(w http.ResponseWriter, r *http.Request) {
	if h.Raft.Status().Leader.ID == "" { // Backup would wait for a leader for as long as the client does
		http.Error(w, "this server has no leader, so its state may be out of date: see raftctl status", http.StatusServiceUnavailable)
		return
	}
	out := &download{w: w}
	switch err := h.Raft.Backup(r.Context(), out); {
	case err == nil:
	case out.started:
		// The status 200 is already sent. Only a broken connection tells the client that the archive is incomplete.
		panic(http.ErrAbortHandler)
	default:
		http.Error(w, err.Error(), http.StatusServiceUnavailable)
	}
}

// download writes a backup to an HTTP response. It sets the headers only at the first write, so that an earlier
// failure can be sent as an error.
type download struct {
	w       http.ResponseWriter
	started bool
}

func (d *download) Write(p []byte) (int, error) {
	if !d.started {
		d.started = true
		d.w.Header().Set("Content-Type", "application/gzip")
		d.w.Header().Set("Content-Disposition", "attachment; filename=backup-"+time.Now().UTC().Format("20060102-150405")+".snap")
	}
	return d.w.Write(p)
}

func (h *Handler) restore(w http.ResponseWriter, r *http.Request) {
	if own := h.Raft.Status(); own.Role != raft.RoleLeader && own.Leader.ID != "" {
		text := fmt.Sprintf("only the leader restores: send the archive to %s, or run raftctl transfer%s %s %s first",
			own.Leader.ID, flagText("group", h.group), quote(own.ID), quote(own.Address))
		http.Error(w, text, http.StatusConflict)
		return
	}
	respond(w, "The backup is restored.", h.Raft.RestoreBackup(r.Context(), r.Body))
}

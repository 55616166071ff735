package raftadmin

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/codec/printable"
)

// This file serves the routes that change the members or the leader.

const (
	formType = "application/x-www-form-urlencoded"

	// maxForm is the maximum size in bytes of a posted form, which holds only an ID and an address.
	maxForm = 64 << 10
)

// members serves a request to add or remove a server.
func (h *Handler) members(w http.ResponseWriter, r *http.Request) { h.change(w, r, parseMembersForm) }

// transfer serves a request to transfer leadership.
func (h *Handler) transfer(w http.ResponseWriter, r *http.Request) { h.change(w, r, parseTransferForm) }

func parseMembersForm(form url.Values) (operation, error) {
	switch add, address, remove := form.Get("add"), form.Get("address"), form.Get("remove"); {
	case add != "" && address != "" && len(form) == 2:
		return operation{opAdd, raft.ServerID(add), raft.ServerAddress(address)}, nil
	case remove != "" && len(form) == 1:
		return operation{kind: opRemove, id: raft.ServerID(remove)}, nil
	default:
		return operation{}, errors.New("the body must be a form with add=ID&address=ADDRESS, or with remove=ID")
	}
}

// parseTransferForm turns a posted form into a request to transfer leadership. It rejects unknown
// fields, because a form with a misspelled id field would otherwise name no server, and the leader
// would choose any successor.
func parseTransferForm(form url.Values) (operation, error) {
	for name := range form {
		if name != "id" {
			return operation{}, errors.New("the body must be a form with id=ID, or empty")
		}
	}
	return operation{kind: opTransfer, id: raft.ServerID(form.Get("id"))}, nil
}

// readForm parses the body as a form whatever its content type. It avoids Request.ParseForm, which
// treats a JSON body as an empty form. An empty form is a valid request for a leadership transfer,
// so the client's mistake would go unnoticed.
func readForm(w http.ResponseWriter, r *http.Request) (url.Values, error) {
	if r.URL.Query().Has("id") {
		return nil, errors.New("id=ID belongs in the body, not in the URL")
	}
	body, err := io.ReadAll(http.MaxBytesReader(w, r.Body, maxForm))
	if err != nil {
		return nil, err
	}
	return url.ParseQuery(string(body))
}

// change serves an HTTP request to add a server, remove one or transfer leadership, and responds
// when that has finished.
func (h *Handler) change(w http.ResponseWriter, r *http.Request, parse func(url.Values) (operation, error)) {
	var op operation
	form, err := readForm(w, r)
	if err == nil {
		op, err = parse(form)
	}
	if err != nil {
		serveError(w, err, http.StatusBadRequest)
		return
	}
	ctx, cancel := context.WithTimeout(r.Context(), changeTimeout)
	defer cancel()
	switch op.kind {
	case opAdd:
		err = h.Raft.HaveServerAdded(ctx, op.id, op.address)
	case opRemove:
		err = h.Raft.HaveServerRemoved(ctx, op.id)
	case opTransfer:
		err = h.Raft.HaveLeadershipTransferred(ctx, op.id)
	}
	respond(w, op.success(), err)
}

// respond reports the outcome of a change: 200 if it is done, 409 if it is known to have had no
// effect, and 503 otherwise.
func respond(w http.ResponseWriter, success string, err error) {
	switch {
	case err == nil:
		fmt.Fprintln(w, printable.Line(success))
	case errors.Is(err, raft.ErrNoEffect):
		serveError(w, err, http.StatusConflict)
	default:
		serveError(w, err, http.StatusServiceUnavailable)
	}
}

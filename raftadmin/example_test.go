package raftadmin_test

import (
	"crypto/subtle"
	"errors"
	"net/http"
	"os"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/raftadmin"
)

// A service serves the status page and the metrics to all, and changes only to operators, who pass
// their token with raftctl -token-file.
func ExampleHandler() {
	mount := func(mux *http.ServeMux, node *raft.Raft, token string) {
		admin := &raftadmin.Handler{Raft: node, Authorize: func(r *http.Request) error {
			given := r.Header.Get("Authorization")
			if token == "" || subtle.ConstantTimeCompare([]byte(given), []byte("Bearer "+token)) != 1 {
				return errors.New("this request needs the operators' token")
			}
			return nil
		}}
		mux.Handle("GET /raft/", admin)
		mux.Handle("POST /raft/", admin)
	}
	_ = mount
}

// A service offers raftctl as a subcommand, as in "myservice raft status ADDR".
func ExampleMain() {
	if len(os.Args) > 1 && os.Args[1] == "raft" {
		os.Exit(raftadmin.Main(os.Args[2:]))
	}
}

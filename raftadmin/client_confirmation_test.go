package raftadmin

import (
	"io"
	"net/http"
	"net/http/httptest"
	"testing"
)

// The status is public, but something else answers the protected routes with a success.
func TestRaftctlBelievesOnlyTheHandler(t *testing.T) {
	t.Parallel()
	single, _ := soleServer(t, nil)
	host := soleHost(t, "g")
	s := &hostSite{t: t, dir: t.TempDir()}
	direct := httptest.NewServer(single)
	defer direct.Close()
	s.expect("backup ./b "+direct.URL, 0)
	directHost := httptest.NewServer(host)
	defer directHost.Close()
	s.expect("backup ./all "+directHost.URL, 0)

	const cause, unknown = "a login page", "may have taken effect"
	for _, tt := range []struct {
		status int
		answer string
	}{{200, "<!doctype html>\n<title>Sign in</title>\n"}, {200, `{"code":401}`}, {200, "OK"}, {200, ""}, {204, ""},
		{200, "Please log in.\n"}, {200, "n9 is the leader.\n"}} {
		serve := func(h http.Handler) string {
			web := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				if r.Method == http.MethodGet && lastElement(r.URL.Path) != "backup" {
					h.ServeHTTP(w, r)
					return
				}
				w.WriteHeader(tt.status)
				io.WriteString(w, tt.answer)
			}))
			t.Cleanup(web.Close)
			return web.URL
		}
		url, hostURL := serve(single), serve(host)
		for _, command := range []string{"add n2 n2:1", "remove <b>", "demote <b>", "transfer", "restore -yes ./b"} {
			s.expect(command+" "+url, 2, cause, unknown)
		}
		s.expect("compare "+url, 2, cause)
		s.expect("backup ./c "+url, 2, cause, "no backup was written")
		s.expect("drain h "+hostURL, 2, cause, unknown)
		s.expect("drain -undo h "+hostURL, 2, cause, unknown)
		s.expect("restore -yes ./all "+hostURL, 2, cause, unknown)
		s.expect("restore -yes -group g ./b "+hostURL, 2, cause, unknown)
		s.expect("remove -yes h "+hostURL, 2, cause, unknown)
		s.expect("compare "+hostURL, 2, cause)
	}
}

// Servers of other releases send these words too, and their raftctl may expect them.
func TestConfirmationsKeepTheirWords(t *testing.T) {
	for got, want := range map[string]string{
		restoreSuccess:                           "The backup is restored.",
		drainSuccess:                             "The host has accepted the request.",
		operation{opAdd, "a", "a:1"}.success():   "a is a voter.",
		operation{opRemove, "a", ""}.success():   "No member has the ID a now. If that server is still running, stop it.",
		operation{opDemote, "a", ""}.success():   "a is a non-voter. Unless it runs with JoinAsNonvoter, it may get a vote again when it starts empty.",
		operation{opTransfer, "a", ""}.success(): "a is the leader.",
		operation{opTransfer, "", ""}.success():  "Another server is now the leader.",
	} {
		if got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}

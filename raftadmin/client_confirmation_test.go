package raftadmin

import (
	"io"
	"net/http"
	"net/http/httptest"
	"testing"
)

func TestIsConfirmation(t *testing.T) {
	for answer, want := range map[string]bool{
		"n2 is the leader.\n": true, "Another server leads.\n": true, "<b>x</b> is a voter.\n": true,
		"": false, "OK": false, "OK\n": false, "Please sign in.": false, `{"message":"Sign in."}` + "\n": false,
		"<h1>Sign in</h1>\nYour session has expired.\n": false, `<a href="/login">Found</a>.` + "\n\n": false,
	} {
		if got := isConfirmation(answer); got != want {
			t.Errorf("%q is a confirmation: %v, want %v", answer, got, want)
		}
	}
}

// The status is public, but something else answers the protected routes with a success.
func TestRaftctlBelievesOnlyTheHandler(t *testing.T) {
	t.Parallel()
	single, _ := soleServer(t, nil)
	host := soleHost(t, "g")
	s := &hostSite{t: t, dir: t.TempDir()}
	direct := httptest.NewServer(single)
	defer direct.Close()
	s.expect("backup ./b "+direct.URL, 0)

	const cause, unknown = "a login page", "may have taken effect"
	for _, tt := range []struct {
		status int
		answer string
	}{{200, "<!doctype html>\n<title>Sign in</title>\n"}, {200, `{"code":401}`}, {200, "OK"}, {200, ""}, {204, ""}} {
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
		for _, command := range []string{"add n2 n2:1", "remove <b>", "transfer", "restore -yes ./b"} {
			s.expect(command+" "+url, 2, cause, unknown)
		}
		s.expect("compare "+url, 2, cause)
		s.expect("backup ./c "+url, 2, cause, "no backup was written")
		s.expect("drain -undo h "+hostURL, 2, cause, unknown)
		s.expect("remove -yes h "+hostURL, 2, cause, unknown)
		s.expect("compare "+hostURL, 2, cause)
	}
}

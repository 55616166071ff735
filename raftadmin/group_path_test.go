package raftadmin

import (
	"net/url"
	"path"
	"testing"
)

// A group's name in a URL path arrives unchanged, even through a proxy that decodes, cleans and
// re-encodes the path.
func TestGroupPath(t *testing.T) {
	for _, name := range []string{"a", "groups", "groups-hex", "2e", "a b%2F?#", "\xff", "\x00", ".", "..", "/", "a/../b"} {
		u, err := url.Parse("http://host/raft/" + groupPath(name) + "status")
		must(t, err)
		proxied := url.URL{Path: path.Clean(u.Path)}
		if got, isFound := groupIn(proxied.EscapedPath()); got != name || !isFound {
			t.Errorf("%q arrives as %q, at %s", name, got, &proxied)
		}
	}
}

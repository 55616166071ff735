package main

import (
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestAuthorize(t *testing.T) {
	const token = "0123456789abcdef"
	for _, tt := range []struct {
		name, token, from, header, value string

		// want is the status code of the refusal, or 0 if the request is allowed.
		want int
	}{
		{"the token", token, "192.0.2.1:1", "Authorization", "Bearer " + token, 0},
		{"none", token, "127.0.0.1:1", "", "", 401},
		{"another", token, "127.0.0.1:1", "Authorization", "Bearer " + token + "x", 401},
		{"a part", token, "127.0.0.1:1", "Authorization", "Bearer 0123456789abcde", 401},
		{"another scheme", token, "127.0.0.1:1", "Authorization", "Basic " + token, 401},
		{"bare", token, "127.0.0.1:1", "Authorization", token, 401},
		{"no token, from here", "", "127.0.0.1:1", "", "", 0},
		{"no token, from here by IPv6", "", "[::1]:1", "", "", 0},
		{"no token, from elsewhere", "", "192.0.2.1:1", "", "", 403},
		{"no token, from elsewhere with one", "", "192.0.2.1:1", "Authorization", "Bearer ", 403},
		{"no token, from nowhere", "", "", "", "", 403},
		{"no token, by a name of somebody's own", "", "127.0.0.1:1", "Host", "kv.example:8000", 403},
		{"no token, from a web page", "", "127.0.0.1:1", "Sec-Fetch-Site", "cross-site", 403},
		{"no token, from a web page, older browser", "", "127.0.0.1:1", "Origin", "https://elsewhere.example", 403},
	} {
		r := httptest.NewRequest("POST", "/cluster/join", nil)
		r.RemoteAddr, r.Host = tt.from, "localhost:8000"
		switch tt.header {
		case "":
		case "Host":
			r.Host = tt.value
		default:
			r.Header.Set(tt.header, tt.value)
		}
		got := 0
		if err := authorize(r, tt.token); err != nil {
			got = problemOf(err).status
		}
		if got != tt.want {
			t.Errorf("%s: %d, want %d", tt.name, got, tt.want)
		}
	}
}

func TestReadToken(t *testing.T) {
	for _, tt := range []struct{ content, want, err string }{
		{"0123456789abcdef\n", "0123456789abcdef", ""},
		{"\ufeff0123456789abcdef\r\n", "0123456789abcdef", ""},
		{"\xff\xfe" + strings.Repeat("a\x00", 16) + "\r\x00\n\x00", "aaaaaaaaaaaaaaaa", ""},
		{"\xff\xfe" + strings.Repeat("a\x00", 16) + "\n", "aaaaaaaaaaaaaaaa", ""}, // a shell has appended a newline
		{"\xfe\xff" + strings.Repeat("\x00a", 16), "aaaaaaaaaaaaaaaa", ""},
		{"0123456789abcdef\r\x00\n\x00", "0123456789abcdef", ""}, // PowerShell has appended a line
		{strings.Repeat("a\x00", 16), "", "save the file as UTF-8"},
		{"", "", "at least 16 characters"},
		{"0123456789abcde\n", "", "at least 16 characters"},
		{"0123456789 abcdef", "", "one word"},
		{"0123456789\nabcdef", "", "one word"},
		{"0123456789abcdéf", "", "one word"},
	} {
		got, err := readToken(tokenFile(t, tt.content))
		if got != tt.want || (err == nil) != (tt.err == "") || err != nil && !strings.Contains(err.Error(), tt.err) {
			t.Errorf("%q: %q, %v; want %q, %q", tt.content, got, err, tt.want, tt.err)
		}
	}
}

func tokenFile(t *testing.T, content string) string {
	path := filepath.Join(t.TempDir(), "token")
	if err := os.WriteFile(path, []byte(content), 0o600); err != nil {
		t.Fatal(err)
	}
	return path
}

package raftadmin

import (
	"bytes"
	"crypto/tls"
	"encoding/json"
	"encoding/pem"
	"io"
	"log"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/hashicorp/raft/internal/testkit/child"
	"github.com/hashicorp/raft/internal/testkit/need"
	"github.com/hashicorp/raft/raftnode"
	"github.com/hashicorp/raft/testing/rafttest"
)

// A variable is read only where it applies, a flag wins, and an error names the variable.
func TestVariables(t *testing.T) {
	need.Slow(t)
	f, addresses := newCertificateFiles(t), child.FreeAddrs(t, 3)
	f.issue("expired", -1)
	t.Chdir(f.dir)
	must(t, os.WriteFile("token", []byte("me\n"), 0o600))
	must(t, os.WriteFile("wrong", []byte("you\n"), 0o600))
	must(t, os.WriteFile("empty", nil, 0o600))
	openNode(t, raftnode.Config{ID: "n1", Advertise: addresses[0], TLS: raftnode.TLSFiles(f.path("n1"), f.path("ca"))})
	openNode(t, raftnode.Config{ID: "n2", Advertise: addresses[1]})
	f.await(0, "All is well", addresses[0])
	stopped, err := raftnode.Open(raftnode.Config{ID: "n3", Advertise: addresses[2], Dir: "n3", Logger: slog.New(slog.DiscardHandler)}, new(rafttest.MockFSM))
	must(t, err)
	_, _, err = stopped.Propose(t.Context(), []byte("a"))
	must(t, err)
	stop(t, stopped)
	openNode(t, raftnode.Config{ID: "n3", Advertise: addresses[2]}) // keeps recover from going on

	handler := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if err := requireToken(r); err != nil {
			http.Error(w, err.Error(), http.StatusForbidden)
		} else {
			json.NewEncoder(w).Encode(judge(healthy(3), now))
		}
	})
	serve := func(config *tls.Config) *httptest.Server {
		server := httptest.NewUnstartedServer(handler)
		server.TLS, server.Config.ErrorLog = config, log.New(io.Discard, "", 0)
		t.Cleanup(server.Close)
		if config == nil {
			server.Start()
		} else {
			server.StartTLS()
		}
		return server
	}
	plain, secure := serve(nil), serve(new(tls.Config))
	demanding := serve(&tls.Config{ClientAuth: tls.RequireAndVerifyClientCert, ClientCAs: secure.Client().Transport.(*http.Transport).TLSClientConfig.RootCAs})
	must(t, os.WriteFile("web.pem", pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: secure.Certificate().Raw}), 0o600))
	servers := strings.NewReplacer("@tls", addresses[0], "@plain", addresses[1], "@http", plain.URL, "@secure", secure.URL,
		"@SECURE", strings.ToUpper(secure.URL), "@demanding", demanding.URL, "@mismatch", strings.Replace(plain.URL, "http", "https", 1))

	dir, err := filepath.EvalSymlinks(f.dir)
	must(t, err)
	nonePath := filepath.Join(dir, "none.pem")
	const cluster, web, missing = "ops.pem,ca.pem", "ops.pem,web.pem", "none.pem,ca.pem"
	for _, tt := range []struct {
		tls, token, args string
		exit             int
		text             string
	}{
		{cluster, "none", "status @tls", 0, "All is well"},
		{cluster, "none", "backup file @tls", 0, "is a whole backup"},
		{web, "token", "status @secure", 0, ""},
		{web, "token", "status @SECURE", 0, ""},
		{missing, "token", "status @http", 0, ""},
		{missing, "none", "inspect n3", 0, ""},
		{missing, "none", "version", 0, ""},
		{missing, "none", "status -h", 0, "(default $RAFTCTL_TLS)"},

		{missing, "none", "status -tls ops.pem,ca.pem @tls", 0, ""},
		{missing, "none", "status -tls= @plain", 0, ""},
		{missing, "none", "status -token-file token @http", 0, ""},
		{"", "token", "status -token-file= @http", 2, "403"},
		{cluster, "", "backup -tls= file @tls", 2, "only for clients with the secret or a certificate"},
		{cluster, "", "status -tls none.pem,ca.pem @tls", 2, "status: open " + nonePath},
		{"", "token", "status -token-file token @plain", 2, "-token-file is for URLs"},

		{missing, "", "status @tls", 2, "RAFTCTL_TLS: open " + nonePath},
		{missing, "token", "status @http @secure", 2, "RAFTCTL_TLS: open " + nonePath},
		{missing, "", "drain n1 @tls", 2, "RAFTCTL_TLS: open " + nonePath},
		{missing, "", "recover -yes -newest n3", 2, "RAFTCTL_TLS: open " + nonePath},
		{cluster, "", "recover -yes -newest n3", 2, "come from RAFTCTL_TLS"},
		{"ops.pem", "", "status @tls", 2, "RAFTCTL_TLS takes the file of a secret, or two files"},
		{"expired.pem,ca.pem", "", "status @tls", 2, "RAFTCTL_TLS: the certificate in expired.pem expired"},
		{cluster, "", "status @plain", 2, "come from RAFTCTL_TLS"},
		{web, "", "status @tls", 2, "come from RAFTCTL_TLS"},
		{cluster, "token", "status @secure", 2, "only the CA in RAFTCTL_TLS is trusted"},
		{cluster, "token", "status -tls= @secure", 2, "name the server's CA in -tls or RAFTCTL_TLS"},
		{web, "token", "status @demanding", 2, "RAFTCTL_TLS: "},
		{web, "token", "status @mismatch", 2, "begin the URL with http://"},
		{"", "none", "status @http", 2, "RAFTCTL_TOKEN_FILE: open none"},
		{"", "empty", "status @http", 2, "RAFTCTL_TOKEN_FILE: empty must contain one line"},
		{"", "wrong", "status @http", 2, "the token was that of RAFTCTL_TOKEN_FILE"},

		{"", "", "recover -newest -tls= n3", 2, "The recovery would now be refused"},
		{cluster, "", "recover -newest n3", 2, "come from RAFTCTL_TLS"},
	} {
		t.Setenv(tlsVariable, tt.tls)
		t.Setenv(tokenVariable, tt.token)
		var out bytes.Buffer
		exit := (&command{&out, &out}).run(strings.Fields(servers.Replace(tt.args)))
		if exit != tt.exit || !strings.Contains(out.String(), tt.text) {
			t.Errorf("%s=%s %s=%s raftctl %s: exit status %d, want %d with %q:\n%s", tlsVariable, tt.tls, tokenVariable, tt.token, tt.args, exit, tt.exit, tt.text, &out)
		}
	}
}

// A suggested command gets no flag that it would reject.
func TestInspectIsSuggestedWithoutTLS(t *testing.T) {
	advice := []string{"`raftctl inspect DIR` `raftctl recover DIR`"}
	(&options{group: "g", tlsFiles: "files"}).addRaftFlagsTo(advice)
	if want := "`raftctl inspect -group g DIR` `raftctl recover -group g -tls files DIR`"; advice[0] != want {
		t.Errorf("the advice is %s, want %s", advice[0], want)
	}
}

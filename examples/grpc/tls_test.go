package main

import (
	"context"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/testkit/certs"
	"github.com/hashicorp/raft/internal/testkit/child"
	"github.com/hashicorp/raft/raftgrpc"
)

// With TLS, a client takes tickets without a certificate, but can't make Raft's calls.
func TestClosedPort(t *testing.T) {
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	dir := t.TempDir()
	save := func(name string, text []byte) string {
		must(os.WriteFile(filepath.Join(dir, name), text, 0o600))
		return filepath.Join(dir, name)
	}
	authority, err := certs.NewAuthority("tickets")
	must(err)
	root, _, err := authority.PEM()
	must(err)
	ca, addresses := save("ca.crt", root), child.FreeAddrs(t, 2)
	for i, address := range addresses {
		addresses[i] = "localhost" + address[strings.LastIndex(address, ":"):]
	}
	flags := []string{"-cluster", "n1=" + addresses[0] + ",n2=" + addresses[1], "-data", dir, "-ca", ca}
	for _, id := range []string{"n1", "n2"} {
		issued, err := authority.Issue(id, "localhost")
		must(err)
		certificate, key, err := certs.PEM(issued)
		must(err)
		start(t, t.Output(), append(flags, "-serve", id, "-cert", save(id+".pem", slices.Concat(certificate, key)))...)
	}
	must(start(t, t.Output(), append(flags, "-take", "1")...).Wait())

	dialing, err := tlsFiles{authority: ca}.clientOption()
	must(err)
	client := raftgrpc.New("localhost:1", dialing)
	defer client.Close()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	if _, err := raft.AskStatus(ctx, client, raft.ServerAddress(addresses[0])); err == nil || !strings.Contains(err.Error(), "certificate") {
		t.Errorf("a client's request for the status returns %v", err)
	}
}

package raftnode_test

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/testkit/child"
	"github.com/hashicorp/raft/raftnode"
	"github.com/hashicorp/raft/testing/rafttest"
)

var oldSecret, newSecret = strings.Repeat("0a", 16) + "\n", strings.Repeat("1b", 16) + "\n"

func TestOpenPortIsRefusedBeforeTheDirectoryChanges(t *testing.T) {
	_, own := raft.NewInmemTransport("")
	for _, tt := range []struct {
		config raftnode.Config
		want   string
	}{
		{raftnode.Config{Advertise: "192.0.2.1:7000"}, "with Secret and Insecure, and then with Secret alone"},
		{raftnode.Config{Advertise: "n1.example:7000", Listen: "127.0.0.1:0"}, "openssl rand -hex 32"},
		{raftnode.Config{Advertise: "127.0.0.1:7000", Listen: ":7000"}, "Config.Secret"},
		{raftnode.Config{Secret: "hunter2"}, "Config.Secret: a secret is 32 or more"},
		{raftnode.Config{Secret: oldSecret, Transport: own}, "Secret and TLS must be empty"},
		{raftnode.Config{Insecure: true, TLS: new(raft.TransportTLS)}, "unset Insecure"},
	} {
		tt.config.Dir = filepath.Join(t.TempDir(), "data")
		_, err := raftnode.Open(tt.config, new(rafttest.MockFSM))
		if err == nil || !strings.Contains(err.Error(), tt.want) || strings.Contains(err.Error(), "hunter2") {
			t.Errorf("got %v, want %q", err, tt.want)
		}
		if _, err := os.Stat(tt.config.Dir); !os.IsNotExist(err) {
			t.Errorf("%s: the directory was created", tt.want)
		}
	}
}

func TestUnrequestedPortAdmitsNobody(t *testing.T) {
	caller, err := raft.NewTCPTransport("127.0.0.1:0", nil, 1, time.Minute, t.Output())
	if err != nil {
		t.Fatal(err)
	}
	defer caller.Close()
	for _, config := range []raftnode.Config{{}, {Insecure: true}, {Listen: child.FreeAddrs(t, 1)[0]}} {
		config.Dir = t.TempDir()
		_, err := raft.AskStatus(t.Context(), caller, open(t, config).Status().Address)
		if (err == nil) != (config.Insecure || config.Listen != "") {
			t.Errorf("%+v: the request for the status returns %v", config, err)
		}
	}
}

// The transport gets a copy of Config.TLS, to which Config.Secret is added.
func TestSetSecretFailsBesideConfigSecret(t *testing.T) {
	settings := new(raft.TransportTLS)
	node := open(t, raftnode.Config{Dir: t.TempDir(), Secret: oldSecret, TLS: settings})
	if settings.SetSecret(newSecret) == nil {
		t.Error("SetSecret succeeds, but the server keeps its secret")
	}
	stop(t, node)
	if err := settings.SetSecret(newSecret); err != nil {
		t.Error(err)
	}
}

func TestSecretIsTakenAndReplacedByRollingRestarts(t *testing.T) {
	t.Parallel()
	join, dir, nodes := child.FreeAddrs(t, 3), t.TempDir(), make([]*raftnode.Node, 3)
	for step, config := range []raftnode.Config{{}, {Secret: oldSecret, Insecure: true}, {Secret: oldSecret}, {Secret: oldSecret + newSecret}, {Secret: newSecret}} {
		for i, address := range join {
			if step > 0 {
				stop(t, nodes[i])
			}
			config.Dir, config.Advertise, config.Join = filepath.Join(dir, string(rune('a'+i))), address, join
			nodes[i] = open(t, config)
			if step > 0 {
				propose(t, nodes[i], "a")
			}
		}
		for _, node := range nodes {
			propose(t, node, "b")
			isOpen := slices.ContainsFunc(node.Status().Problems, func(p raft.Problem) bool { return strings.Contains(p.Error, "Insecure") })
			if isOpen != config.Insecure {
				t.Errorf("step %d: the problems are %v", step, node.Status().Problems)
			}
		}
	}
	stop(t, nodes[0])
	for _, secret := range []string{"", oldSecret, newSecret} {
		err := raftnode.Recover(raftnode.Config{Dir: filepath.Join(dir, "a"), Advertise: join[0], Secret: secret}, nil)
		if err == nil || !strings.Contains(err.Error(), "two clusters") {
			t.Errorf("a recovery with the secret %q beside running servers: %v", secret, err)
		}
	}
}

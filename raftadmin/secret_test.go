package raftadmin

import (
	"context"
	"log/slog"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/raftgroups"
	"github.com/hashicorp/raft/raftnode"
	"github.com/hashicorp/raft/testing/rafttest"
)

// secretSite has three servers or hosts with a secret.
type secretSite struct {
	*testing.T
	network      *virtualNetwork
	right, wrong string // the files of two secrets
	restart      func(id, secret string, isInsecure bool)
}

var rightSecret, wrongSecret = strings.Repeat("0a", 16), strings.Repeat("1b", 16)

func withSecretSites(t *testing.T, test func(s *secretSite)) {
	for _, kind := range []string{"servers", "hosts"} {
		t.Run(kind, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				dir, join, stops := t.TempDir(), spell("n%c:7000", "123"), map[string]func(context.Context) error{}
				s := &secretSite{T: t, network: newVirtualNetwork(t), right: filepath.Join(dir, "right"), wrong: filepath.Join(dir, "wrong")}
				must(t, os.WriteFile(s.right, []byte("\ufeff"+rightSecret+"\r\n"), 0o600))
				must(t, os.WriteFile(s.wrong, []byte(wrongSecret), 0o600))
				logger := slog.New(slog.NewTextHandler(t.Output(), nil))
				s.restart = func(id, secret string, isInsecure bool) {
					if stop := stops[id]; stop != nil {
						must(t, stop(context.Background()))
					}
					if kind == "hosts" {
						host, err := raftgroups.Open(raftgroups.Config{ID: id, Dir: filepath.Join(dir, id), Stream: s.network.listen(id + ":7000"),
							Secret: secret, Insecure: isInsecure, Logger: logger})
						must(t, err)
						stops[id] = host.Close
						_, err = host.Open("g", new(rafttest.MockFSM), join...)
						must(t, err)
						return
					}
					config := raftnode.Config{ID: id, Dir: filepath.Join(dir, id), Advertise: id + ":7000", Join: join, Logger: logger,
						TLS: &raft.TransportTLS{AllowPlain: isInsecure}}
					must(t, config.TLS.SetSecret(secret))
					s.network.connect(&config)
					node, err := raftnode.Open(config, new(rafttest.MockFSM))
					must(t, err)
					stops[id] = node.Shutdown
				}
				for _, id := range spell("n%c", "123") {
					s.restart(id, rightSecret, false)
					defer func() { must(t, stops[id](context.Background())) }()
				}
				time.Sleep(time.Minute)
				test(s)
			})
		})
	}
}

func (s *secretSite) expect(exit int, text string, args ...string) {
	s.Helper()
	got, output := s.network.raftctl(args...)
	if got != exit || !strings.Contains(output, text) || strings.Contains(output, rightSecret) {
		s.Errorf("raftctl %s: want the exit status %d and %q, got %d:\n%s", args[0], exit, text, got, output)
	}
	if strings.Contains(text, "same") && regexp.MustCompile(`(?i)certificate|Start n3 again`).MatchString(output) || strings.Count(output, "same secret") > 1 {
		s.Errorf("raftctl gives other advice too:\n%s", output)
	}
}

func TestRaftctlWithASecret(t *testing.T) {
	withSecretSites(t, func(s *secretSite) {
		s.expect(0, "All is well", "status", "-tls", s.right, "n1:7000")
		s.expect(0, "", "backup", "-tls", s.right, filepath.Join(s.TempDir(), "backup"), "n1:7000")
		s.expect(2, "Name the file of its secret", "status", "n1:7000")
		s.expect(2, "name a file with the same one", "status", "-tls", s.wrong, "n1:7000")
		s.expect(2, "takes the file of a secret", "status", "-tls", rightSecret, "n1:7000")
	})
}

func TestStatusOfAServerWithAWrongSecret(t *testing.T) {
	withSecretSites(t, func(s *secretSite) {
		s.restart("n3", wrongSecret, false)
		time.Sleep(time.Minute)
		s.expect(1, "Restart n3 with the same secret", "status", "-tls", s.right, "n1:7000")
		s.expect(1, "restart it without this check", "status", "-tls", s.right, "-restart", "n3", "n1:7000")
		if _, output := s.network.raftctl("status", "-tls", s.right, "n1:7000"); strings.Contains(output, "Restart no server") {
			s.Errorf("the advice contradicts itself:\n%s", output)
		}
	})
}

func TestStatusOfAnOpenPortBesideASecret(t *testing.T) {
	withSecretSites(t, func(s *secretSite) {
		s.restart("n3", rightSecret, true)
		time.Sleep(time.Minute)
		s.expect(0, "n3: the Raft port is open to anyone", "status", "-tls", s.right, "n1:7000")
	})
}

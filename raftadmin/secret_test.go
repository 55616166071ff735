package raftadmin

import (
	"context"
	"log/slog"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/health"
	"github.com/hashicorp/raft/internal/phrase"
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

// withSecretSites runs a test on servers and on hosts that have started with the given secrets,
// which default to the right one. An empty secret means no TLS.
func withSecretSites(t *testing.T, test func(s *secretSite), secrets ...string) {
	for _, kind := range []string{"servers", "hosts"} {
		t.Run(kind, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				dir, join, stops := t.TempDir(), spell("n%c:7000", "123"), map[string]func(){}
				s := &secretSite{T: t, network: newVirtualNetwork(t), right: filepath.Join(dir, "right"), wrong: filepath.Join(dir, "wrong")}
				must(t, os.WriteFile(s.right, []byte("\ufeff"+rightSecret+"\r\n"), 0o600))
				must(t, os.WriteFile(s.wrong, []byte(wrongSecret), 0o600))
				logger := slog.New(slog.DiscardHandler)
				serve := func(id string, handler http.Handler, stop func(context.Context) error) {
					stopServing := s.network.serve(id, handler)
					stops[id] = func() {
						stopServing()
						must(t, stop(context.Background()))
					}
				}
				s.restart = func(id, secret string, isInsecure bool) {
					if stop := stops[id]; stop != nil {
						stop()
					}
					if kind == "hosts" {
						host, err := raftgroups.Open(raftgroups.Config{ID: id, Dir: filepath.Join(dir, id), Stream: s.network.listen(id + ":7000"),
							Secret: secret, Insecure: isInsecure, Logger: logger})
						must(t, err)
						serve(id, &HostHandler{Host: host}, host.Close)
						_, err = host.Open("g", new(rafttest.MockFSM), join...)
						must(t, err)
						return
					}
					config := raftnode.Config{ID: id, Dir: filepath.Join(dir, id), Advertise: id + ":7000", Join: join, Logger: logger}
					if secret != "" {
						config.TLS = &raft.TransportTLS{AllowPlain: isInsecure}
						must(t, config.TLS.SetSecret(secret))
					}
					s.network.connect(&config)
					node, err := raftnode.Open(config, new(rafttest.MockFSM))
					must(t, err)
					serve(id, &Handler{Raft: node.Raft}, node.Shutdown)
				}
				for i, id := range spell("n%c", "123") {
					s.restart(id, append(secrets, rightSecret, rightSecret, rightSecret)[i], false)
					defer func() { stops[id]() }()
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
	if regexp.MustCompile(`(is|are) missing|raftctl recover|tunnel`).MatchString(output) || strings.Contains(text, "same") && regexp.MustCompile(`(?i)certificates|Start n3 again`).MatchString(output) || strings.Count(output, "same secret") > 1 {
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

func TestRaftctlQuotesNoSecret(t *testing.T) {
	t.Chdir(t.TempDir())
	for _, line := range []string{
		"status -tls S,ca.pem n1:7000", "status -tls=KEY=S, n1:7000", "status -token-file S http://n1/", "status -json=S n1:7000",
		"status S n1:7000", "status n1:7000 -tls=S", "-tls=S status", "recover -tls S,S .", "recover S", "inspect S",
	} {
		var out strings.Builder
		exit := (&command{&out, &out}).run(strings.Fields(strings.ReplaceAll(line, "S", rightSecret)))
		if exit == 0 || strings.Contains(out.String(), rightSecret) {
			t.Errorf("%s: exit status %d: %s", line, exit, &out)
		}
	}
	withSecretSites(t, func(s *secretSite) {
		s.expect(2, "no such file", "restore", "-tls", s.right, rightSecret, "n1:7000")
		s.expect(1, "the ID "+wrongSecret, "status", "-tls", s.right, "-restart", wrongSecret, "n1:7000")
		s.expect(2, wrongSecret, "remove", "-tls", s.right, wrongSecret, "n1:7000")
	})
}

func TestRestartCheckWithAServerThatMissedTheSecret(t *testing.T) {
	withSecretSites(t, func(s *secretSite) {
		for _, id := range []string{"n1", "n2"} {
			s.restart(id, rightSecret, true)
			time.Sleep(time.Minute)
			for _, server := range []string{"n1:7000", "http://n1/"} {
				s.expect(0, "may be restarted", "status", "-restart", "n3", server)
				s.expect(0, "n3 runs without TLS", "status", server)
			}
		}
		s.expect(1, "n3 runs without TLS", "status", "-tls", s.right, "-restart", "n1", "n1:7000")
		s.restart("n1", rightSecret, false)
		time.Sleep(time.Minute)
		for _, server := range []string{"n1:7000", "n2:7000", "http://n1/", "http://n2/"} {
			s.expect(1, "n3 runs without TLS", "status", "-tls", s.right, "-restart", "n2", server)
			if exit, output := s.network.raftctl("status", "-tls", s.right, server); exit == 0 || !strings.Contains(output, "Restart n3 with the same secret") {
				s.Errorf("at %s, exit status %d:\n%s", server, exit, output)
			}
		}
		s.expect(1, "", "status", "-restart", "n2", "http://n3/")
		s.expect(1, "", "status", "-restart", "n2", "n3:7000")
	}, "", "", "")
}

// Nobody has asked n1 for its status since its restart, so it has not tested its peers yet.
func TestFirstRestartCheckNoticesAServerThatMissedTheSecret(t *testing.T) {
	withSecretSites(t, func(s *secretSite) {
		for _, id := range []string{"n1", "n2"} {
			s.restart(id, rightSecret, true)
			time.Sleep(time.Minute)
		}
		transfer, areHosts := []string{"transfer", "n2", "n2:7000"}, strings.HasSuffix(s.Name(), "hosts")
		if areHosts {
			transfer = slices.Insert(transfer, 1, "-group", "g")
		}
		s.expect(0, "", transfer...)
		s.restart("n1", rightSecret, false)
		time.Sleep(2 * time.Second)
		s.expect(1, "n1 and n3 can't connect: n3 runs without TLS", "status", "-restart", "n2", "http://n2/")
		if areHosts { // Whoever leads after a drain needs n2 for its majority.
			s.network.raftctl("drain", "-tls", s.right, "n2", "n2:7000")
			s.expect(1, "", "status", "-restart", "n2", "http://n2/")
		}
	}, "", "", "")
}

// The test of a new connection may take longer than a server waits with its status.
func TestRestartCheckNeedsNoTestOfAConnectionToAPlainServer(t *testing.T) {
	withSecret := func(s *raft.Status) { s.Certificate = new(raft.Certificate) }
	open := func(s *raft.Status) {
		withSecret(s)
		s.Problems = append(s.Problems, raft.Problem{Server: s.ID, Condition: health.Misconfigured.String(), Error: phrase.OpenBesideSecret})
	}
	r := judge(healthy(3).change(1, withSecret).change(2, open), now)
	if err := r.checkMayRestart("n2"); err == nil || !strings.Contains(err.Error(), "n3 runs without TLS") {
		t.Errorf("n1 requires the secret, and n3 has none: got %v", err)
	}
	r = judge(healthy(3).change(1, open).change(2, open), now)
	must(t, r.checkMayRestart("n3"))
}

func TestServersThatRefuseRaftctlAreNotMissing(t *testing.T) {
	withSecretSites(t, func(s *secretSite) {
		s.restart("n3", "", false)
		time.Sleep(time.Minute)
		for _, server := range []string{"n3:7000", "http://n3/"} {
			s.expect(2, "It is not known whether writes work", "status", server)
			s.expect(2, "n1 runs, but requires TLS", "status", server)
			s.expect(2, "n3 runs without TLS", "status", server)
		}
		s.restart("n3", wrongSecret, false)
		time.Sleep(time.Minute)
		s.expect(2, "It is not known whether writes work", "status", "-tls", s.wrong, "n3:7000")
	})
}

func TestStatusOfAWrongSecretAtTheFirstStart(t *testing.T) {
	withSecretSites(t, func(s *secretSite) {
		_, output := s.network.raftctl("status", "-tls", s.right, "n1:7000", "n2:7000", "n3:7000")
		if !strings.Contains(output, "n3:7000 runs, but does not accept the secret") {
			s.Error(output)
		}
		for _, server := range []string{"n1:7000", "http://n1/"} {
			if _, output := s.network.raftctl("status", "-tls", s.right, server); !strings.Contains(output, "n3:7000") || !strings.Contains(output, "secret") {
				s.Error(output)
			}
		}
	}, rightSecret, rightSecret, wrongSecret)
}

// n1 has dropped the secret that raftctl still has. It follows at first, and then leads.
func TestOutdatedFileOfRaftctl(t *testing.T) {
	both := rightSecret + "\n" + wrongSecret
	withSecretSites(t, func(s *secretSite) {
		s.restart("n1", rightSecret, false)
		for _, leader := range []string{"n2", "n1"} {
			time.Sleep(time.Minute)
			transfer := []string{"transfer", "-tls", s.right, leader, "n2:7000"}
			if strings.HasSuffix(s.Name(), "hosts") {
				transfer = slices.Insert(transfer, 1, "-group", "g")
			}
			s.expect(0, "", transfer...)
			if _, output := s.network.raftctl("status", "-tls", s.wrong, "n2:7000"); !strings.Contains(output, "-tls may be outdated") || strings.Contains(output, "Restart n1") {
				s.Errorf("%s leads:\n%s", leader, output)
			}
		}
		s.expect(2, "-tls may be outdated", "backup", "-tls", s.wrong, filepath.Join(s.TempDir(), "backup"), "n2:7000")
		s.expect(1, "-tls may be outdated", "status", "-tls", s.wrong, "-restart", "n2", "n2:7000")
	}, both, both, both)
}

package raftadmin

import (
	"bytes"
	"crypto/rand"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/iotest"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/backupcall"
	"github.com/hashicorp/raft/internal/testkit/child"
	"github.com/hashicorp/raft/internal/testkit/need"
	"github.com/hashicorp/raft/internal/vfs"
	"github.com/hashicorp/raft/raftnode"
	"github.com/hashicorp/raft/testing/rafttest"
)

// clusterSite is a test environment that runs the servers of one cluster. It embeds hostSite for
// the methods that run raftctl.
type clusterSite struct {
	*hostSite
	nodes   map[string]*raftnode.Node
	applied map[string]*rafttest.MockFSM
}

// newClusterSite starts the only server n1, with TLS, in real time. A pause of the process would make
// several servers elect another leader, so those need newVirtualClusterSite.
func newClusterSite(t *testing.T, change func(*raftnode.Config)) *clusterSite {
	mux := http.NewServeMux()
	web := httptest.NewServer(mux)
	t.Cleanup(web.Close)
	return openCluster(&hostSite{t: t, addresses: child.FreeAddrs(t, 1), web: web.URL}, mux, change)
}

// newVirtualClusterSite starts n1 and further servers, with TLS, in a synctest bubble.
func newVirtualClusterSite(t *testing.T, size int) *clusterSite {
	mux, network := http.NewServeMux(), newVirtualNetwork(t)
	t.Cleanup(network.serve("web", mux))
	hosts := &hostSite{t: t, addresses: spell("n%c:7000", "123"[:size]), web: "http://web", network: network}
	return openCluster(hosts, mux, network.connect)
}

// openCluster starts a server at each address of a site, and waits until all are voters.
func openCluster(hosts *hostSite, mux *http.ServeMux, change func(*raftnode.Config)) *clusterSite {
	t, size := hosts.t, len(hosts.addresses)
	s := &clusterSite{hosts, map[string]*raftnode.Node{}, map[string]*rafttest.MockFSM{}}
	s.dir = t.TempDir()
	withTLS(s.hostSite)
	s.write("token", []byte("me\n"))
	for i, address := range s.addresses {
		id := fmt.Sprint("n", i+1)
		config := raftnode.Config{ID: id, Advertise: address, Join: s.addresses,
			TLS: &raft.TransportTLS{Config: func() (*tls.Config, error) { return s.authority.Config(id) }}}
		if size == 1 {
			config.Raft = quickAlone()
		}
		change(&config)
		s.applied[id] = new(rafttest.MockFSM)
		s.nodes[id] = openNodeWith(t, config, s.applied[id])
		mux.Handle("/"+id+"/raft/", &Handler{Raft: s.nodes[id].Raft, Authorize: requireToken})
	}
	for id := range s.nodes {
		if size > 1 {
			s.await("status -restart "+id+" URL/n1", 0)
		}
	}
	s.put("first")
	return s
}

// quickAlone returns a configuration with short timeouts, so that a server without peers soon
// becomes the leader.
func quickAlone() *raft.Config {
	conf, short := raft.DefaultConfig(), 50*time.Millisecond
	conf.HeartbeatTimeout, conf.ElectionTimeout, conf.LeaderLeaseTimeout = short, short, short
	return conf
}

func unchanged(*raftnode.Config) {}

func (s *clusterSite) put(command string) {
	s.t.Helper()
	_, _, err := s.nodes["n1"].Propose(s.t.Context(), []byte(command))
	must(s.t, err)
}

func (s *clusterSite) expectCommands(want ...string) {
	s.t.Helper()
	for id, node := range s.nodes {
		_, err := node.ReadIndex(s.t.Context())
		must(s.t, err)
		if got := bytes.Join(s.applied[id].Logs(), []byte(" ")); string(got) != strings.Join(want, " ") {
			s.t.Errorf("%s has %.40q, want %.40q", id, got, want)
		}
	}
}

func (s *clusterSite) follower() string {
	return map[string]string{"n1": "n2", "n2": "n3", "n3": "n1"}[leaderOf(s.t, s.nodes)]
}

// largeCommand returns a command that makes a backup exceed two limits. The backup needs several
// chunks when it is sent over the Raft port, and it has more blocks than the archive writer can
// buffer.
func largeCommand() string {
	b := make([]byte, (min(runtime.GOMAXPROCS(0), 7)+3)*256<<10)
	rand.Read(b)
	return string(b)
}

// unflushable is a ResponseWriter whose client has gone while the response was in the buffer.
type unflushable struct{ http.ResponseWriter }

func (unflushable) FlushError() error { return io.ErrClosedPipe }

const noBackupYet = "\nraft_last_backup_timestamp_seconds 0\n"

// A download counts as a backup only if it is whole, by HTTP and by the Raft port.
func TestGaugeOfLastBackup(t *testing.T) {
	t.Parallel()
	for _, source := range []string{"HTTP", "the Raft port"} {
		s := newClusterSite(t, unchanged)
		h := &Handler{Raft: s.nodes["n1"].Raft, Authorize: func(*http.Request) error { return nil }}
		hasDelivered := func() bool {
			return !strings.Contains(request(h, "GET", "/raft/metrics", nil).Body.String(), noBackupYet)
		}
		var download func(isAborted bool)
		if source == "HTTP" {
			download = func(isAborted bool) {
				defer func() { _ = recover() }() // the handler aborts the connection
				var w http.ResponseWriter = httptest.NewRecorder()
				if isAborted {
					w = unflushable{w}
				}
				h.ServeHTTP(w, httptest.NewRequest("GET", "/raft/backup", nil))
			}
		} else {
			config, err := s.authority.Config("ops")
			must(t, err)
			trans, err := raft.NewTCPTransportWithConfig("127.0.0.1:0", nil, &raft.NetworkTransportConfig{
				Timeout: time.Minute, TLS: &raft.TransportTLS{Config: func() (*tls.Config, error) { return config, nil }},
			})
			must(t, err)
			defer trans.Close()
			download = func(isAborted bool) {
				w := io.Discard
				if isAborted {
					w = breakingWriter{httptest.NewRecorder()}
				}
				if err := backupcall.Download(t.Context(), backupCaller(trans, 0, "", raft.ServerAddress(s.addresses[0])), w); (err != nil) != isAborted {
					t.Errorf("aborted: %t, error: %v", isAborted, err)
				}
			}
		}
		for _, isAborted := range []bool{true, false} {
			if download(isAborted); hasDelivered() == isAborted {
				t.Errorf("from %s, aborted: %t, counted: %t", source, isAborted, isAborted)
			}
		}
	}
}

// A backup of one cluster can be restored into a new cluster. The operator may address any member,
// by its Raft address or by its URL.
func TestBackupAndRestore(t *testing.T) {
	synctest.Test(t, testBackupAndRestore)
}

func testBackupAndRestore(t *testing.T) {
	old, large := newVirtualClusterSite(t, 1), largeCommand()
	old.put(large)
	for _, at := range []string{"@n1", "URL/n1"} {
		flags := map[bool]string{true: "-token-file ./token"}[at == "URL/n1"]
		old.await("backup "+flags+" ./b.snap "+at, 0, "MB received in", "b.snap is a whole backup: cluster "+old.nodes["n1"].Status().Cluster.String())
	}
	path := filepath.Join(old.dir, "b.snap")
	if info, err := os.Stat(path); err != nil || info.Mode().Perm() != 0o600 && runtime.GOOS != "windows" {
		t.Errorf("the backup must exist with the mode 0600: got %v, error %v", info, err)
	}
	stop(t, old.nodes["n1"])
	s := newVirtualClusterSite(t, 3)
	s.await("restore "+path+" @n2", 2, "replace  the state of n", "with     "+path+": cluster ", "is of another cluster", "add -yes")
	s.await("restore -yes "+path+" URL/n2", 2, "nothing was changed", "the token is wrong")
	s.await("restore -yes ./token @n2", 2, "nothing was changed", "can't be restored")
	s.expectCommands("first")

	s.await("restore -yes "+path+" @"+s.follower(), 0, "MB sent in", "The backup is restored.")
	s.expectCommands("first", large)
	s.put("lost")
	s.await("restore -yes -token-file ./token "+path+" URL/"+s.follower(), 0, "The backup is restored.")
	s.expectCommands("first", large)

	client, err := newHTTPClient(&options{dial: s.network.listen("operator").Dial}, []string{s.web + "/n1/raft/", s.web + "/n2/raft/", s.web + "/n3/raft/"})
	must(t, err)
	defer client.close()
	target, err := client.leaderTargetOf(nil)
	must(t, err)
	if url := target.first.String(); url != s.web+"/"+leaderOf(t, s.nodes)+"/raft/" {
		t.Errorf("given all URLs, a restore would use %s, which is not the leader's", url)
	}
}

// breakableSnapshots is a snapshot store whose readers fail at the last byte of a snapshot while
// isBroken is set.
type breakableSnapshots struct {
	raft.SnapshotStore
	isBroken atomic.Bool
}

func (s *breakableSnapshots) Open(id string) (*raft.SnapshotMeta, io.ReadCloser, error) {
	meta, state, err := s.SnapshotStore.Open(id)
	if err == nil && s.isBroken.Load() {
		state = io.NopCloser(io.MultiReader(io.LimitReader(state, meta.Size-1), iotest.ErrReader(syscall.EIO)))
	}
	return meta, state, err
}

// A failed backup leaves the older backup file unchanged, and leaves no temporary file. The test is
// not parallel, because it replaces spaceOf.
func TestFailedBackupKeepsOlderFile(t *testing.T) {
	store := &breakableSnapshots{SnapshotStore: raft.NewInmemSnapshotStore()}
	s := newClusterSite(t, func(c *raftnode.Config) { c.Store.Snapshots = store })
	s.put(largeCommand())
	must(t, os.Mkdir(filepath.Join(s.dir, "to"), 0o700))
	s.write("to/b.snap", []byte("older"))
	fails := func(args, want string) {
		t.Helper()
		s.await("backup "+args, 2, "no backup was written", want)
		files, _ := filepath.Glob(filepath.Join(s.dir, "to", "*"))
		if content, _ := os.ReadFile(filepath.Join(s.dir, "to", "b.snap")); len(files) != 1 || string(content) != "older" {
			t.Errorf("backup %s has left %q, with %.20q", args, files, content)
		}
	}
	store.isBroken.Store(true)
	fails("./to/b.snap @n1", syscall.EIO.Error())
	fails("-token-file ./token ./to/b.snap URL/n1", "aborted the download")
	store.isBroken.Store(false)

	login := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if strings.HasSuffix(r.URL.Path, "status") {
			serveJSON(w, judge(healthy(3), now))
		} else {
			fmt.Fprintln(w, "<html>Please log in.</html>")
		}
	}))
	defer login.Close()
	fails("./to/b.snap "+login.URL, "is not an intact backup")

	free := int64(1 << 20)
	spaceOf = func(string) vfs.Space { free /= 2; return vfs.Space{Total: 1 << 30, Free: free} }
	defer func() { spaceOf = vfs.SpaceOf }()
	fails("./to/b.snap @n1", "would fill the disk")
}

// A backup replaces neither a symbolic link nor its target. It may go into a linked directory, and
// a restore reads through a link.
func TestBackupRefusesALink(t *testing.T) {
	s := newClusterSite(t, func(*raftnode.Config) {})
	s.put(largeCommand())
	s.write("older.snap", []byte("older"))
	for link, target := range map[string]string{"latest.snap": "older.snap", "dangling.snap": "missing.snap", "linked": t.TempDir(), "new.snap": "linked/b.snap"} {
		if err := os.Symlink(target, filepath.Join(s.dir, link)); err != nil {
			need.Missing(t, "symlinks", err)
		}
	}
	for _, link := range []string{"latest.snap", "dangling.snap"} {
		s.await("backup ./"+link+" @n1", 2, "no backup was written", "is a symbolic link", "name a new file")
		if _, err := os.Readlink(filepath.Join(s.dir, link)); err != nil {
			t.Errorf("%s is no longer a link: %v", link, err)
		}
	}
	if content, _ := os.ReadFile(filepath.Join(s.dir, "older.snap")); string(content) != "older" {
		t.Errorf("the link's target has become %.20q", content)
	}
	s.await("backup ./linked/b.snap @n1", 0, "is a whole backup")
	s.await("restore -yes ./new.snap @n1", 0)
}

// The Raft port refuses every backup or restore request unless the server requires TLS
// certificates. The test sends the requests directly, because raftctl itself would refuse to send
// them without TLS.
func TestRaftPortKeepsBackups(t *testing.T) {
	need.Slow(t)
	t.Parallel()
	for name, tt := range map[string]struct {
		change        func(*raftnode.Config)
		clientUsesTLS bool
	}{
		"plain":               {func(c *raftnode.Config) { c.TLS = nil }, false},
		"AllowPlain":          {func(c *raftnode.Config) { c.TLS.AllowPlain = true }, false},
		"AllowPlain with TLS": {func(c *raftnode.Config) { c.TLS.AllowPlain = true }, true},
	} {
		t.Run(name, func(t *testing.T) {
			s, opts := newClusterSite(t, tt.change), new(options)
			if tt.clientUsesTLS {
				opts.tlsFiles = filepath.Join(s.dir, "ops.pem") + "," + filepath.Join(s.dir, "ca.pem")
			}
			expectNoBackups(t, opts, s.address("n1"))
		})
	}
	t.Run("group", func(t *testing.T) {
		expectNoBackups(t, &options{group: "g"}, newHostSite(t, map[string][]string{"g": {"n1"}}).address("n1"))
	})
}

func expectNoBackups(t *testing.T, opts *options, address string) {
	t.Helper()
	client, err := dialRaft(opts, time.Minute)
	must(t, err)
	defer client.close()
	for step := backupcall.BeginBackup; step <= backupcall.Cancel; step++ {
		_, err := backupCaller(client.trans, 0, "", raft.ServerAddress(address))(t.Context(), backupcall.Request{Step: step})
		if !errors.Is(err, raft.ErrNoEffect) || !strings.Contains(err.Error(), "carries backups only with TLS") {
			t.Errorf("step %d returns %v, want a refusal that asks for TLS", step, err)
		}
	}
}

// With a TLS certificate, the Raft address of any host is enough to back up and restore all groups,
// or one group.
func TestBackupOfHostsWithCertificate(t *testing.T) {
	need.Slow(t)
	t.Parallel()
	s := newHostSite(t, map[string][]string{"\xff/": firstThree, "far": lastThree}, withTLS)
	s.propose("n2", "kept", "\xff/", "far")
	s.awaitBackup("all", "@n1", "has the backups of 2 of 2 groups")
	s.await("backup -group far ./far.snap @n2", 0, "group far")
	s.propose("n2", "lost", "\xff/", "far")
	s.await("restore ./all @n1", 2, "replace the group far with", "would replace the state of 2 groups")
	s.await("restore -yes ./far.snap @n1", 2, "one group with -group NAME")
	s.await("restore -yes -group far ./all @n2", 2, "is a directory")
	s.expectState("n3", "[kept lost]", "\xff/", "far")
	s.await("restore -yes ./all @n1", 0, "Restored 2 of 2 groups")
	s.expectState("n3", "[kept]", "\xff/", "far")
	s.propose("n2", "later", "\xff/", "far")
	s.await("restore -yes -group far -token-file ./token ./far.snap URL/n4", 0, "The backup is restored.")
	s.expectState("n3", "[kept]", "far")
	s.expectState("n3", "[kept later]", "\xff/")
}

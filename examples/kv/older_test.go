package main

import (
	"archive/tar"
	"cmp"
	"compress/gzip"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/raft"
)

// unpack extracts a data directory from an archive in testdata. A released version of this example
// wrote the directory, and the archive is named after that version's commit. In each archive, a
// node n1 has written 20 keys three times, taken a snapshot, and then deleted two keys and written
// two more. In the first version's archive, the cluster had a second node for a while.
func unpack(t *testing.T, version string) (dir string) {
	t.Helper()
	file, err := os.Open(filepath.Join("testdata", version+".tar.gz"))
	if err != nil {
		t.Fatal(err)
	}
	defer file.Close()
	zipped, err := gzip.NewReader(file)
	if err != nil {
		t.Fatal(err)
	}
	dir = t.TempDir()
	for r := tar.NewReader(zipped); ; {
		h, err := r.Next()
		if err == io.EOF {
			return dir
		}
		path := filepath.Join(dir, filepath.Clean("/"+h.Name))
		if err == nil && h.FileInfo().IsDir() {
			err = os.MkdirAll(path, 0o755)
		} else if err == nil {
			var content []byte
			content, err = io.ReadAll(r)
			err = cmp.Or(err, os.WriteFile(path, content, 0o600))
		}
		if err != nil {
			t.Fatal(err)
		}
	}
}

// A node reads all the data that released versions of this example have stored. The data also
// survives a new snapshot and a restart.
func TestReleasedData(t *testing.T) {
	for _, version := range []string{"3b0332f", "55ead08"} {
		conf := testConfig(t, "n1")
		conf.dataDir = unpack(t, version)
		n := startTestNode(t, conf)
		n.checkReleasedData(version)
		if err := n.node.Snapshot().Error(); err != nil {
			t.Error(err)
		}
		n.stop()
		startTestNode(t, conf).checkReleasedData(version + ", started again")
	}
}

func (n *testNode) checkReleasedData(version string) {
	n.t.Helper()
	want := map[string]string{"late": "", "dir//1": "after the snapshot"}
	for i := 1; i < 20; i++ {
		want[fmt.Sprint("dir/", i)] = fmt.Sprint("value ", 40+i)
	}
	delete(want, "dir/2")
	for key, value := range want {
		if got := n.must(200, "GET", "/kv/"+key, ""); got != value {
			n.t.Errorf("%s: %s is %q, want %q", version, key, got, value)
		}
	}
	if st := n.statusOf(); st.Keys != len(want) {
		n.t.Errorf("%s: %d keys, want %d", version, st.Keys, len(want))
	}
}

// The flags of this example's first release can still be used to form a cluster. The first node
// gets -bootstrap, and the second node gets -join with the first node's HTTP address. A node that
// has data starts even if no other node runs.
func TestOlderJoin(t *testing.T) {
	first := testConfig(t, "n1")
	first.older = olderConfig{bootstrap: true, httpAdvertise: "kv.example:80"}
	n1 := startTestNode(t, first)
	n1.must(204, "PUT", "/kv/a", "1")

	second := testConfig(t, "n2")
	second.raftAddr = freeAddr(t)
	second.join = []string{n1.addr.String()}
	n2 := startTestNode(t, second)
	n2.must(204, "PUT", "/kv/a", "2")
	waitFor(t, "each node knows where the other one serves clients", func() bool {
		return n1.addressOf("n2") == n2.addr.String() && n2.addressOf("n1") == "kv.example:80"
	})
	if st := n2.statusOf(); len(st.Members) != 2 || st.LeaderHTTP == "" || st.HTTPAddr != n2.addr.String() || st.Keys != 1 {
		t.Errorf("the status is %+v, want two members, both HTTP addresses and one key", st)
	}
	n1.must(204, "DELETE", "/cluster/n2", "")
	waitFor(t, "n2 is forgotten", func() bool { return n1.addressOf("n2") == "" })
	n2.stop()
	n1.stop()
	startTestNode(t, second).must(404, "GET", "/kv/b?consistency=stale", "")
}

// A leader that runs this example's first release does not accept forwarded calls on its Raft port.
// A follower therefore forwards requests to such a leader by HTTP. The follower finds the leader's
// HTTP address in the Raft log.
func TestOlderLeader(t *testing.T) {
	leads := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body)
		fmt.Fprintf(w, "%s %s %s by %s", r.Method, r.URL.Path, body, r.Header.Get(forwardedHeader))
	}))
	defer leads.Close()
	network, err := raft.NewTCPTransport("127.0.0.1:0", nil, 1, time.Second, io.Discard)
	if err != nil {
		t.Fatal(err)
	}
	defer network.Close()
	// The wrapper hides the transport's support for forwarding.
	older := struct{ raft.Transport }{network}

	conf := testConfig(t, "n2")
	conf.raftAddr = freeAddr(t)
	// n2 never starts an election, so n1 becomes the leader.
	conf.raft.HeartbeatTimeout, conf.raft.ElectionTimeout = patience, patience
	members := raft.Configuration{Servers: []raft.Server{
		{ID: "n1", Address: network.LocalAddr()}, {ID: "n2", Address: raft.ServerAddress(conf.raftAddr)},
	}}
	leader := raft.DefaultConfig()
	leader.LocalID, leader.LogOutput = "n1", t.Output()
	begin := func(logs raft.LogStore, stable raft.StableStore) {
		if err := raft.BootstrapCluster(leader, logs, stable, raft.NewInmemSnapshotStore(), older, members); err != nil {
			t.Fatal(err)
		}
	}
	disk, err := openStore(conf.dataDir, conf.store)
	if err != nil {
		t.Fatal(err)
	}
	begin(disk, disk)
	disk.Close()
	memory := raft.NewInmemStore()
	begin(memory, memory)

	n2 := startTestNode(t, conf)
	n1, err := raft.NewRaft(leader, newFSM(), memory, memory, raft.NewInmemSnapshotStore(), older)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { n1.Shutdown().Error() }()
	waitFor(t, "n1 leads", func() bool { return n1.State() == raft.Leader })
	address := command{opSetMember, "n1", []byte(strings.TrimPrefix(leads.URL, "http://"))}
	if err := n1.Apply(address.encode(), patience).Error(); err != nil {
		t.Fatal(err)
	}
	for _, request := range []string{
		"GET /kv/a//b ", "PUT /kv/a/../b value", "DELETE /kv/a ", `POST /cluster/join {"id":"n3","raft_addr":"127.0.0.1:1"}`, "DELETE /cluster/n3 ",
	} {
		part := strings.SplitN(request, " ", 3)
		if got := n2.must(200, part[0], part[1], part[2]); got != request+" by n2" {
			t.Errorf("%s: the leader was asked %q", request, got)
		}
	}
}

package raftadmin

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"io"
	"log/slog"
	"maps"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/hostcall"
	"github.com/hashicorp/raft/internal/testkit/child"
	"github.com/hashicorp/raft/internal/testkit/need"
	"github.com/hashicorp/raft/raftgroups"
	"github.com/hashicorp/raft/testing/rafttest"
)

// For a group that runs on two hosts, raftctl transfers the leadership, reports the loss of one
// host, and recovers the group on the remaining host.
func TestGroups(t *testing.T) {
	need.Slow(t)
	t.Parallel()
	const group = "a/b c"
	addresses, dir := child.FreeAddrs(t, 2), t.TempDir()
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	open := func(id, dir, address string) *raftgroups.Host {
		host, err := raftgroups.Open(raftgroups.Config{
			ID: id, Dir: dir, Advertise: address, Silence: 500 * time.Millisecond, Logger: slog.New(slog.NewTextHandler(t.Output(), nil)),
		})
		must(t, err)
		t.Cleanup(func() { must(t, host.Close(context.Background())) })
		_, err = host.Open(group, new(rafttest.MockFSM), addresses...)
		must(t, err)
		return host
	}
	// await repeats a command until it prints want.
	await := func(want string, args ...string) {
		t.Helper()
		for range time.Tick(10 * time.Millisecond) {
			var out bytes.Buffer
			if (&command{&out, &out}).run(args); strings.Contains(out.String(), want) {
				return
			}
			if ctx.Err() != nil {
				t.Fatalf("raftctl %q does not print %q:\n%s", args, want, &out)
			}
		}
	}
	h1, h2 := open("h1", dir, addresses[0]), open("h2", t.TempDir(), addresses[1])
	other, err := h1.Open("other", new(rafttest.MockFSM), addresses[0])
	must(t, err)
	_, _, err = other.Propose(ctx, []byte("x"))
	must(t, errors.Join(err, other.Snapshot().Error()))
	handler := &HostHandler{Host: h1, Authorize: func(r *http.Request) error {
		if r.PathValue("group") != group {
			return errors.New("not your group")
		}
		return nil
	}}
	for _, hasNone := range []bool{true, false} {
		if text := request(handler, "GET", "/raft/metrics", nil).Body.String(); strings.Contains(text, noBackupYet) != hasNone {
			t.Errorf("before a backup: %t, the metrics are:\n%s", hasNone, text)
		}
		must(t, other.Backup(ctx, io.Discard))
	}
	web := httptest.NewServer(handler)
	defer web.Close()

	await("h1 is the leader.", "transfer", "-group", group, "h1", addresses[1])
	await("h2 is the leader.", "transfer", "-group", group, "h2", web.URL)
	await("h1 is the leader.", "transfer", "-group", group, "h1", addresses[1])
	await("All is well.", "status", "-group", group, addresses[0])
	await("only for a group that it runs", "status", "-group", "none", addresses[0])
	await("All is well.", "status", web.URL)
	_, err = h2.Open("other", new(rafttest.MockFSM), addresses[1])
	must(t, err)
	await("not a member of this cluster: shut this group's node down", append([]string{"status", "-group", "other"}, addresses...)...)
	_, err = h2.Open("unfounded", new(rafttest.MockFSM), addresses...)
	must(t, err)
	await("belongs to a cluster yet", "status", "-group", "unfounded", addresses[1])
	for path, want := range map[string]string{
		"/raft/":                         `<a href="groups-hex/612f622063/">a/b c</a>`,
		"/raft/status":                   `"running": 2`,
		"/raft/metrics":                  "\nraft_groups_running 2\n",
		"/raft/groups/a%2Fb%20c/metrics": "\nraft_members 2\n",
		"/raft/groups/other/backup":      "not your group",
		"/raft/groups/none/":             "does not run on this host",
	} {
		if w := request(handler, "GET", path, nil); !strings.Contains(w.Body.String(), want) {
			t.Errorf("%s lacks %q: %s", path, want, w.Body)
		}
	}
	await("h2 runs", "recover", "-yes", "-group", group, dir)

	must(t, h2.Close(ctx))
	await("raftctl recover -group 'a/b c' DIR", "status", "-group", group, addresses[0])
	await("raftctl recover -group 'a/b c' DIR", "status", "-group", group, web.URL)
	must(t, h1.Close(ctx))
	before := contents(t, dir)
	await("is whole.\nGROUP", "inspect", dir)
	await("h2  "+addresses[1], "inspect", "-group", group, dir)
	await("no such group", "inspect", "-group", "none", dir)
	await("name the directory above", "inspect", dir+"/shared")
	await("has the most complete log in 1 group: 'a/b c'", "recover", dir)
	await("recover -yes -group 'a/b c' ", "recover", "-group", group, dir)
	if !maps.Equal(contents(t, dir), before) {
		t.Error("reading the directory has changed it")
	}
	change(t, dir, "groups/other/snapshots/*/state.bin", half)
	await("IS DAMAGED.\n- group other: snapshot", "inspect", dir)
	empty, err := raftgroups.Open(raftgroups.Config{ID: "h2", Dir: t.TempDir(), Advertise: addresses[1], Logger: slog.New(slog.DiscardHandler)})
	must(t, err) // a host without the group does not hold the recovery up
	defer func() { must(t, empty.Close(context.Background())) }()
	await("the group's only member", "recover", "-yes", "-group", group, dir)
	_, _, err = open("h1", dir, addresses[0]).Node(group).Propose(ctx, []byte("x"))
	must(t, err)
}

func TestJudgeHost(t *testing.T) {
	for _, tt := range []struct {
		status raftgroups.Status
		level  Level
		text   string
	}{
		{raftgroups.Status{Disk: raftgroups.Disk{Space: &raft.Space{}}}, Good, "up to date"},
		{raftgroups.Status{Disk: raftgroups.Disk{Stalled: true}}, Warning, "hangs"},
		{raftgroups.Status{Disk: raftgroups.Disk{Space: &raft.Space{Low: true}}}, Warning, "filling up"},
		{raftgroups.Status{Disk: raftgroups.Disk{Space: &raft.Space{Low: true, Full: true}}}, Bad, "is full"},
		{raftgroups.Status{Running: 2, Stopped: []string{"a"}}, Warning, "only 2 of its 3"},
		{raftgroups.Status{Running: 1, Joining: []raftgroups.Joining{{Group: "a", Foreign: true}}}, Warning, `can't join the group "a"`},
		{raftgroups.Status{Stopped: []string{"a"}, Damaged: []string{"a"}}, Bad, "damaged in 1 group"},
		{raftgroups.Status{Disk: raftgroups.Disk{Error: "I/O error"}}, Bad, "I/O error"},
	} {
		if level, text := judgeHost(&tt.status); level != tt.level || !strings.Contains(text, tt.text) {
			t.Errorf("%+v: %s, %q; want %s, %q", tt.status, level, text, tt.level, tt.text)
		}
	}
}

// raftctl warns about a host that can't reach a running peer. The groups' statuses would not reveal
// this problem, because they do not show a partition between two followers. There is no such
// warning if the peer is down.
func TestHostThatGetsNoAnswer(t *testing.T) {
	for silent, want := range map[raft.ServerID]Level{"runs": Warning, "down": Good} {
		status, err := json.Marshal(raftgroups.Status{Silent: []raft.ServerID{silent}})
		must(t, err)
		all := []hostcall.Answer{{ID: "a", Status: status}, {ID: "runs"}}
		if h := answeringHost(&all[0], all); h.Level != want {
			t.Errorf("with the silent peer %q the host is rated %s (%q), want %s", silent, h.Level, h.State, want)
		}
	}
}

package healthlab

import (
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/health"
	"github.com/hashicorp/raft/raftadmin"
	"github.com/hashicorp/raft/raftnode"
)

// This file asks for reports, and tries what they claim.

// Verdict is what raftctl status says about a Lab.
type Verdict struct {
	Health  raftadmin.Health
	Members []string        // the servers that the report lists
	Restart map[string]bool // the servers that may be restarted
	Advice  string
	Text    string // the whole report
}

// AskOnceDiagnosed returns a verdict after each new leader has had the time to notice a line that
// drops large packets: its first request must time out, and the next ones fail for ten seconds.
func (l *Lab) AskOnceDiagnosed() Verdict {
	dropsPackets := slices.ContainsFunc(l.Members, func(s *Server) bool { return s.dropsLargePackets.Load() })
	for end := time.Now().Add(2 * time.Minute); ; l.Run(time.Second) {
		v := l.Ask() // takes time, in which a leader may be elected
		if !dropsPackets || !l.hasLeaderNewerThan(20*time.Second) || time.Now().After(end) {
			return v
		}
	}
}

// hasLeaderNewerThan reports whether a group's leader was elected within the given time.
func (l *Lab) hasLeaderNewerThan(d time.Duration) bool {
	for _, group := range l.groups {
		for _, s := range l.Members {
			if n := s.nodeOf(group); n != nil && n.State() == raft.Leader && time.Since(n.Status().Leader.Since) < d {
				return true
			}
		}
	}
	return false
}

// Ask returns the verdict of the moment.
func (l *Lab) Ask() Verdict {
	v := Verdict{Restart: map[string]bool{}}
	if l.Hosts {
		l.askHosts(&v)
	} else {
		l.askCluster(&v)
	}
	if l.Distort != nil {
		l.Distort(&v)
	}
	return v
}

func (l *Lab) askCluster(v *Verdict) {
	ops := l.operator
	trans := raft.NewNetworkTransportWithConfig(&raft.NetworkTransportConfig{
		Stream: proxied{l.Network.Listen("ops"), l.Proxy}, Timeout: inTime, Logger: raft.SlogLogger(l.Logger), TLS: l.tlsOf(func() *tls.Config { return ops }),
	})
	defer trans.Close()
	ctx, cancel := context.WithTimeout(context.Background(), 1500*time.Millisecond)
	defer cancel()
	var named []raft.ServerAddress
	for _, s := range l.Members {
		if len(s.join) == l.Servers {
			named = append(named, raft.ServerAddress(s.ID))
		}
	}
	r := raftadmin.Collect(ctx, trans, named...)
	var text strings.Builder
	l.must(r.Write(&text))
	for _, s := range r.Servers {
		v.Members, v.Restart[string(s.ID)] = append(v.Members, string(s.ID)), s.Restart
		if !s.Restart {
			fmt.Fprintf(&text, "-restart %s: %s\n", s.ID, s.RestartRefusal)
		}
	}
	v.Health, v.Advice, v.Text = r.Health, strings.Join(r.Advice, "\n"), text.String()
}

// Scrape returns the value of each series that Prometheus would get from the members now. A service
// exits when its node or host stops. Scrape may be called from any goroutine.
func (l *Lab) Scrape() map[string]string {
	values := map[string]string{}
	for _, s := range l.Members {
		text := "up 0\n"
		if h := s.adminHandler(); h != nil {
			w := httptest.NewRecorder()
			h.ServeHTTP(w, httptest.NewRequest(http.MethodGet, "/raft/metrics", nil))
			text = "up 1\n" + w.Body.String()
		}
		for line := range strings.Lines(text) {
			if series, value, _ := strings.Cut(strings.TrimSpace(line), " "); series != "#" {
				name, labels, _ := strings.Cut(strings.TrimSuffix(series, "}"), "{")
				values[fmt.Sprintf(`%s{job="raft",instance=%q,%s}`, name, s.ID, labels)] = value
			}
		}
	}
	return values
}

// adminHandler returns nil unless the server runs.
func (s *Server) adminHandler() http.Handler {
	switch p := s.process.Load(); {
	case p == nil:
	case p.host != nil && p.host.Err() == nil:
		return &raftadmin.HostHandler{Host: p.host}
	case p.nodes[""] != nil && p.nodes[""].State() != raft.Shutdown:
		return &raftadmin.Handler{Raft: p.nodes[""].Raft}
	}
	return nil
}

// askHosts asks the handler of a host whose lines work, because a handler reports what its host can
// see.
func (l *Lab) askHosts(v *Verdict) {
	v.Health = raftadmin.Stopped
	i := slices.IndexFunc(l.Members, func(s *Server) bool {
		return s.Node() != nil && s.Node().State() != raft.Shutdown && s.isConnected() && !s.dropsLargePackets.Load() && !s.isDistrusted
	})
	if i < 0 {
		return
	}
	w := httptest.NewRecorder()
	(&raftadmin.HostHandler{Host: l.Members[i].process.Load().host}).ServeHTTP(w, httptest.NewRequest(http.MethodGet, "/raft/hosts", nil))
	var r struct {
		Health  raftadmin.Health
		Summary string
		Advice  []string
		Hosts   []struct{ ID, State string }
		Groups  []struct {
			Summary string
			Members []struct {
				ID      string
				Restart bool
			}
		}
	}
	l.must(json.Unmarshal(w.Body.Bytes(), &r))
	for _, g := range r.Groups {
		for _, m := range g.Members {
			if !slices.Contains(v.Members, m.ID) {
				v.Members, v.Restart[m.ID] = append(v.Members, m.ID), true
			}
			v.Restart[m.ID] = v.Restart[m.ID] && m.Restart
		}
	}
	v.Health, v.Advice, v.Text = r.Health, strings.Join(r.Advice, "\n"), fmt.Sprintf("%+v", r)
}

// isConnected reports whether the server's lines let it take part in the Lab's cluster.
func (s *Server) isConnected() bool {
	return len(s.mends) == 0 && len(s.join) == s.lab.Servers && !s.blocksOutgoingConnections.Load()
}

func (v Verdict) wrong(format string, args ...any) error {
	return fmt.Errorf("%s, but the report had said:\n%s", fmt.Sprintf(format, args...), v.Text)
}

// CheckWrites tries whether writes work as the verdict says. A verdict that no longer holds when
// the write has ended is not blamed.
func (l *Lab) CheckWrites(v Verdict) error {
	stopped := v.Health == raftadmin.Stopped
	err := l.Write(8, inTime)
	if stopped == (err != nil) || stopped != (l.Ask().Health == raftadmin.Stopped) {
		return nil
	}
	if stopped {
		return v.wrong("a write was acknowledged")
	}
	return v.wrong("no write was acknowledged (%v)", err)
}

// CheckWell tries a verdict that all is well: each member serves a write and a read, and the states
// are equal.
func (l *Lab) CheckWell(v Verdict) error {
	if v.Health != raftadmin.Well {
		return nil
	}
	members := slices.DeleteFunc(slices.Clone(l.Members), func(s *Server) bool { return !slices.Contains(v.Members, s.ID) })
	for _, s := range members {
		if err := s.write(8, inTime); err != nil {
			return v.wrong("%v", err)
		}
	}
	var first []uint64
	for _, s := range members {
		states, err := s.read()
		if first == nil {
			first = states
		}
		if err != nil || !slices.Equal(states, first) {
			return v.wrong("%s has the state %v, and %s has %v (%v)", members[0], first, s, states, err)
		}
	}
	return nil
}

// CheckRestart restarts a server if the verdict allows that. Writes must go on, and the server must
// find its leader again, unless its lines or its disk keep it away as they did before.
func (l *Lab) CheckRestart(v Verdict, s *Server) error {
	if !v.Restart[s.ID] {
		return nil
	}
	s.Stop()
	err := await(inTime, func() error { return l.Write(8, inTime/2) })
	if s.Start(); err != nil {
		return v.wrong("writes stopped without %s (%v)", s, err)
	}
	if !s.isConnected() || s.failsWrites.Load() || s.hangsWrites.Load() || s.failsRestores.Load() || s.failsReads.Load() {
		return nil
	}
	err = await(time.Minute, func() error {
		if n := s.Node(); n == nil || n.Status().Leader.ID == "" {
			return v.wrong("%s has not come back from its restart", s)
		}
		return nil
	})
	return err
}

// AwaitWell waits until the report says that all is well, and that every member may be restarted.
func (l *Lab) AwaitWell() error {
	return await(5*time.Minute, func() error {
		v := l.Ask()
		if v.Health != raftadmin.Well || len(v.Members) != l.Servers {
			if strings.Contains(v.Text, "its disk is slow") {
				_ = l.Write(8, time.Second) // only writes show that a disk is fast again
			}
			return fmt.Errorf("the cluster does not get well:\n%s", v.Text)
		}
		if i := slices.IndexFunc(v.Members, func(id string) bool { return !v.Restart[id] }); i >= 0 {
			return fmt.Errorf("%s may still not be restarted:\n%s", v.Members[i], v.Text)
		}
		return nil
	})
}

// ofWholeHost are the conditions on which the view of hosts gives the same advice as that of a
// cluster. For the others it may refer to the view of a group.
const ofWholeHost = health.Misconfigured | health.DiskDamaged | health.ShedsConnections | health.Stranger | health.DiskFull |
	health.DiskLow | health.CertificateExpires | health.CertificateRefused | health.Down

// CheckAdvice follows the advice on a Case, after which all must be well.
func (l *Lab) CheckAdvice(v Verdict, c Case, victim *Server) error {
	switch want := strings.ReplaceAll(c.Advice, "ID", victim.ID); {
	case (!l.Hosts || c.Condition.Has(ofWholeHost)) && !strings.Contains(v.Advice, want):
		return v.wrong("the advice should have been %q", want)
	case v.Advice == "" && v.Health != raftadmin.Well:
		return v.wrong("there should have been advice")
	}
	c.Cure(l, victim)
	l.Run(time.Second)
	if err := l.AwaitWell(); err != nil {
		return err
	}
	return l.CheckWell(l.Ask())
}

// CheckRemoval asks the leader of the first group to remove a healthy voter. Either the leader
// refuses, or writes go on once the others have caught up.
func (l *Lab) CheckRemoval(s *Server) error {
	leader := l.Leader()
	if leader == nil {
		return nil
	}
	n, result := leader.Node(), make(chan error, 1)
	go func() { result <- n.RemoveServer(raft.ServerID(s.ID), 0, 0).Error() }()
	select {
	case err := <-result:
		if errors.Is(err, raft.ErrNoEffect) {
			return nil
		}
	case <-time.After(catchUp):
	}
	if err := await(catchUp, func() error { return l.writeGroup(l.groups[0], 8, inTime) }); err != nil {
		return fmt.Errorf("the leader has agreed to remove %s, and writes have stopped: %w", s, err)
	}
	return nil
}

// catchUp is the longest time for which a Case keeps a healthy server behind.
const catchUp = 4 * time.Minute

// CheckWipe gives a healthy voter an empty disk. Either the leader refuses to take the voter's vote
// away, or writes go on once the others have caught up.
func (l *Lab) CheckWipe(s *Server) error {
	s.Wipe()
	s.Start()
	l.Run(15 * time.Second)
	isVoter := func(n *raftnode.Node) bool {
		return slices.ContainsFunc(n.Status().Members, func(m raft.Member) bool { return string(m.ID) == s.ID && m.Voter })
	}
	hasRefused := !slices.ContainsFunc(l.Others(s), func(o *Server) bool {
		return o.Node() != nil && len(o.join) == l.Servers && o.Node().State() == raft.Leader && !isVoter(o.Node())
	})
	if n := s.Node(); hasRefused && (n != nil && n.LastIndex() == 0 || n == nil && s.failsWrites.Load()) {
		return nil
	}
	if err := await(catchUp, func() error { return l.writeGroup(l.groups[0], 8, inTime) }); err != nil {
		return fmt.Errorf("the leader has taken the wiped %s back, and writes have stopped: %w", s, err)
	}
	return nil
}

package raftadmin

import (
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/health"
	"github.com/hashicorp/raft/internal/private"
	"github.com/hashicorp/raft/raftgroups"
)

// metric is a Prometheus gauge that describes this server.
type metric struct {
	name  string
	help  string
	value func(*raft.Status) (value float64, isKnown bool)
}

// memberMetric is a Prometheus gauge that the leader reports for each of the other members.
type memberMetric struct {
	name  string
	help  string
	value func(*raft.Replication) (value float64, isKnown bool)
}

func serverMetrics() []metric {
	return slices.Concat([]metric{
		{"raft_has_leader", "1 if this server is the leader or is in contact with one.", func(s *raft.Status) (float64, bool) {
			return number(s.Leader.ID != "" && s.Role != raft.RoleStopped), true
		}},
		{"raft_is_leader", "1 if this server leads.", func(s *raft.Status) (float64, bool) { return number(s.Role == raft.RoleLeader), true }},
		{"raft_term", "The latest term that this server has seen. It grows with every election.", func(s *raft.Status) (float64, bool) { return float64(s.Term), true }},
		{"raft_members", "The number of servers in this server's latest configuration.", func(s *raft.Status) (float64, bool) {
			return float64(len(s.Members)), len(s.Members) > 0
		}},
		{"raft_is_voter", "1 if this server is a voter in its latest configuration.", func(s *raft.Status) (float64, bool) {
			return number(slices.ContainsFunc(s.Members, func(m raft.Member) bool { return m.ID == s.ID && m.Voter })), true
		}},
		{"raft_voters", "The number of voters in this server's latest configuration.", func(s *raft.Status) (voters float64, isKnown bool) {
			for _, m := range s.Members {
				voters += number(m.Voter)
			}
			return voters, len(s.Members) > 0
		}},
		{"raft_last_index", "The last entry of this server's log.", func(s *raft.Status) (float64, bool) { return float64(s.LastIndex), true }},
		{"raft_durable_index", "The last entry that is on this server's disk.", func(s *raft.Status) (float64, bool) { return float64(s.DurableIndex), true }},
		{"raft_commit_index", "The last entry that this server knows to be committed.", func(s *raft.Status) (float64, bool) { return float64(s.CommitIndex), true }},
		{"raft_applied_index", "The last entry that the state machine here has applied.", func(s *raft.Status) (float64, bool) { return float64(s.AppliedIndex), true }},
		{"raft_snapshot_index", "The last entry that the newest snapshot here covers.", func(s *raft.Status) (float64, bool) {
			return float64(s.SnapshotIndex), s.SnapshotIndex > 0
		}},
		{"raft_leader_contact_seconds", "How long ago this server last heard from a leader.", func(s *raft.Status) (float64, bool) {
			return s.LastContact.Seconds(), s.LastContact.Duration > 0
		}},
		{"raft_write_age_seconds", helpWriteAge, func(s *raft.Status) (float64, bool) {
			return s.WriteAge.Seconds(), true
		}},
		{"raft_write_time_seconds", helpWriteTime, func(s *raft.Status) (float64, bool) {
			return s.WriteTime.Seconds(), s.WriteTime.Duration > 0
		}},
		{"raft_last_write_seconds", "The duration of the latest finished disk write.", func(s *raft.Status) (float64, bool) {
			return s.LastWriteTime.Seconds(), s.LastWriteTime.Duration > 0
		}},
	}, spaceMetrics(), []metric{
		{"raft_store_failed", helpStoreFailed, func(s *raft.Status) (float64, bool) {
			return number(s.StoreError != ""), true
		}},
		{"raft_disputed_index", helpDisputed, func(s *raft.Status) (float64, bool) {
			return float64(s.DisputedIndex), true
		}},
		{"raft_release", helpRelease, func(s *raft.Status) (float64, bool) { return float64(s.Release), true }},
		{"raft_version", "The service's version on this server, Config.Version.", func(s *raft.Status) (float64, bool) {
			return float64(s.Version), s.Version+s.RequiredVersion > 0
		}},
		{"raft_required_version", "The least version that this server may have.", func(s *raft.Status) (float64, bool) {
			return float64(s.RequiredVersion), s.Version+s.RequiredVersion > 0
		}},
	}, fsmMetrics(), certificateMetrics())
}

// fsmMetrics returns the metrics of the state machine. A host reports the highest value among its
// groups.
func fsmMetrics() []metric {
	return []metric{
		{"raft_fsm_too_old", "1 if this server gets no entries because it is below the required version.", func(s *raft.Status) (float64, bool) {
			return number(isTooOld(s)), s.Version+s.RequiredVersion > 0
		}},
		{"raft_fsm_diverged", "1 if this server's state differs from that of a majority of the voters.", func(s *raft.Status) (float64, bool) {
			return number(s.Diverged), s.Comparison != nil
		}},
		{"raft_fsm_states_differ", "1 if the latest comparison has found different states among the members.", func(s *raft.Status) (float64, bool) {
			return number(differingSets(s.Comparison, s.Members) != nil), s.Comparison != nil
		}},
		{"raft_fsm_not_compared", "The number of members that the latest comparison has missed.", func(s *raft.Status) (float64, bool) {
			if s.Comparison == nil {
				return 0, false
			}
			return float64(len(s.Comparison.Missing)), true
		}},
	}
}

// certificateMetrics returns the metrics of the TLS certificate. Single servers and hosts both
// report them.
func certificateMetrics() []metric {
	return []metric{
		{"raft_certificate_seconds_left", "The time until the TLS certificate, or one that vouches for it, expires; negative afterwards.", func(s *raft.Status) (float64, bool) {
			expires := certificateOf(s).Expires
			return float64(expires.Unix() - time.Now().Unix()), !expires.IsZero()
		}},
		{"raft_certificate_failed", "1 if the TLS certificate would keep this server from connecting after a restart.", func(s *raft.Status) (float64, bool) {
			return number(certificateOf(s).Error != ""), s.Certificate != nil
		}},
	}
}

// spaceMetrics returns the metrics of disk space. Single servers and hosts both report them.
func spaceMetrics() []metric {
	return []metric{
		spaceMetric("raft_disk_total_bytes", "The size of the file system with this server's directory.", func(s *raft.Space) float64 { return float64(s.Total) }),
		spaceMetric("raft_disk_free_bytes", "The free space on that file system.", func(s *raft.Space) float64 { return float64(s.Free) }),
		spaceMetric("raft_disk_needed_bytes", "The free space that the next snapshot needs.", func(s *raft.Space) float64 { return float64(s.Needed) }),
		spaceMetric("raft_disk_low", "1 if the next snapshot may not fit.", func(s *raft.Space) float64 { return number(s.Low) }),
		spaceMetric("raft_disk_full", "1 if the log has no space left.", func(s *raft.Space) float64 { return number(s.Full) }),
	}
}

// spaceMetric returns a metric that is known only on servers that watch their disk space.
func spaceMetric(name, help string, value func(*raft.Space) float64) metric {
	return metric{name, help, func(s *raft.Status) (float64, bool) {
		if s.Space == nil {
			return 0, false
		}
		return value(s.Space), true
	}}
}

func memberMetrics() []memberMetric {
	return []memberMetric{
		{"raft_member_reachable", helpReachable, func(r *raft.Replication) (float64, bool) { return number(r.Phase != phaseUnreachable), true }},
		{"raft_member_behind", "How many entries of this leader's log the server lacks.", func(r *raft.Replication) (float64, bool) {
			return float64(r.Behind), r.Match > 0 || r.Behind > 0
		}},
		{"raft_member_contact_seconds", "The age of the latest request that the server has answered.", func(r *raft.Replication) (float64, bool) {
			return r.LastContact.Seconds(), true
		}},
		{"raft_member_round_trip_seconds", "How long the last heartbeat took.", func(r *raft.Replication) (float64, bool) {
			return r.RoundTrip.Seconds(), r.RoundTrip.Duration > 0
		}},
		{"raft_member_snapshot_bytes", "The size of the snapshot that the server is being sent.", func(r *raft.Replication) (float64, bool) {
			return float64(r.SnapshotSize), r.SnapshotSize > 0
		}},
		{"raft_member_snapshot_sent_bytes", "How much of that snapshot was sent.", func(r *raft.Replication) (float64, bool) {
			return float64(r.SnapshotSent), r.SnapshotSize > 0
		}},
	}
}

// number returns the value of a boolean as a gauge: 1 or 0.
func number(is bool) float64 {
	if is {
		return 1
	}
	return 0
}

func (h *Handler) metrics(w http.ResponseWriter, _ *http.Request) {
	s := h.Raft.Status()
	serveMetrics(w, metricsText(&s, private.NodeOf(h.Raft).Gauges())+totalsText(private.NodeOf(h.Raft).Totals()))
}

func serveMetrics(w http.ResponseWriter, text string) {
	w.Header().Set("Content-Type", "text/plain; version=0.0.4; charset=utf-8")
	fmt.Fprint(w, text)
}

// metricsText renders a status in the text format of Prometheus. It omits unknown values, because a
// 0 would be mistaken for a measurement.
func metricsText(s *raft.Status, gauges private.Gauges) string {
	var g metricWriter
	for _, m := range serverMetrics() {
		if value, isKnown := m.value(s); isKnown {
			g.write(m.name, m.help, "", value)
		}
	}
	g.write("raft_writes_stalled", "1 if this server leads or has just led, and refuses commands, replays its log, or applies no waiting entry.", "", number(gauges.IsStalled))
	g.write("raft_last_backup_timestamp_seconds", helpLastBackup, "", float64(gauges.LastBackup))
	for _, m := range memberMetrics() {
		for _, of := range s.Members {
			if of.Replication == nil {
				continue
			}
			value, isKnown := m.value(of.Replication)
			if !isKnown {
				continue
			}
			g.write(m.name, m.help, of.ID, value)
		}
	}
	var found foundConditions
	found.add(s)
	found.write(&g)
	services := serviceGauges{}
	services.add(gauges.Service)
	services.write(&g)
	return g.text.String()
}

// foundConditions collects the conditions that one or more statuses report.
type foundConditions struct {
	own health.Conditions

	// members holds the conditions that were observed on other servers.
	members map[raft.ServerID]health.Conditions
}

func (f *foundConditions) add(s *raft.Status) {
	f.own |= diagnoseOwnStatus(s).conditions()
	for _, p := range s.Problems {
		if p.Server != s.ID {
			if f.members == nil {
				f.members = map[raft.ServerID]health.Conditions{}
			}
			f.members[p.Server] |= health.Named(p.Condition) & health.Observed
		}
	}
}

func (f *foundConditions) write(g *metricWriter) {
	for c := range (health.All &^ health.Preferences).Each() {
		g.writeLabeled("raft_condition", "1 if this server is in that condition.", `condition="`+c.String()+`"`, number(f.own.Has(c)))
	}
	for _, id := range slices.Sorted(maps.Keys(f.members)) {
		for c := range f.members[id].Each() {
			g.writeLabeled("raft_member_condition", "1 while this server sees the other in that condition.", memberLabel(id)+`,condition="`+c.String()+`"`, 1)
		}
	}
}

// These help texts belong to metrics that both a host and a single server report.
const (
	helpWriteAge    = "The age of the disk write in progress; 0 if there is none."
	helpWriteTime   = "The typical duration of recent disk writes."
	helpStoreFailed = "1 if a store or the state machine of this server has failed."
	helpDisputed    = "The last of the committed entries that the leader contradicts; 0 if there is none."
	helpRelease     = "The release of the library that this server runs."
	helpLastBackup  = "When this server last delivered a whole backup; 0 if it has not since its start."
	helpReachable   = "1 if the server answers this leader."
)

// groupSummary holds the facts about a host's groups that are not included in raftgroups.Status.
type groupSummary struct {
	hasStoreError bool
	disputedIndex uint64 // the highest DisputedIndex of any group
	stalled       int    // the number of groups whose writes stand still
	lastBackup    int64  // the latest of any group

	// fsm has, for each metric in fsmMetrics, the highest value among the groups.
	fsm map[string]float64

	conditions foundConditions
	services   serviceGauges
}

// summarizeGroups summarizes all groups that run on a host.
func summarizeGroups(host *raftgroups.Host) (f groupSummary) {
	f.fsm, f.services = map[string]float64{}, serviceGauges{}
	ofFSM := fsmMetrics()
	for _, group := range host.Groups() {
		if node := host.Node(group); node != nil {
			s := node.Status()
			f.conditions.add(&s)
			gauges := private.NodeOf(node.Raft).Gauges()
			f.lastBackup = max(f.lastBackup, gauges.LastBackup)
			f.services.add(gauges.Service)
			if gauges.IsStalled {
				f.stalled++
			}
			f.hasStoreError, f.disputedIndex = f.hasStoreError || s.StoreError != "", max(f.disputedIndex, s.DisputedIndex)
			for _, m := range ofFSM {
				if value, isKnown := m.value(&s); isKnown {
					f.fsm[m.name] = max(f.fsm[m.name], value)
				}
			}
		}
	}
	return f
}

// hostMetricsText renders the status of a host. No metric is labeled by group, because a host may
// have thousands of groups.
func hostMetricsText(s *raftgroups.Status, groups groupSummary) string {
	var g metricWriter
	g.write("raft_groups_running", "The number of groups that run on this host.", "", float64(s.Running))
	g.write("raft_groups_leading", "The number of groups that this host leads.", "", float64(s.Leading))
	g.write("raft_groups_leaderless", "The number of running groups that know no leader.", "", float64(len(s.Leaderless)))
	g.write("raft_groups_stalled", "The number of groups that have stalled writes, or have known no leader for five seconds.", "", float64(groups.stalled))
	g.write("raft_groups_at_risk", "The number of groups led by this host that one more failure would stop.", "", float64(s.AtRisk))
	g.write("raft_groups_stopped", "The number of stored groups that do not run.", "", float64(len(s.Stopped)))
	g.write("raft_groups_log_bytes", "The size of the shared log.", "", float64(s.Disk.LogBytes))
	g.write("raft_groups_live_bytes", "The part of the shared log that groups still need.", "", float64(s.Disk.LiveBytes))
	for _, p := range s.Peers {
		g.write("raft_groups_unreachable", "The number of groups led by this host in which the other host does not answer.", p.ID, float64(p.Unreachable))
	}
	for _, p := range s.Peers {
		g.write("raft_member_reachable", helpReachable, p.ID, number(p.Unreachable == 0 && !slices.Contains(s.Silent, p.ID)))
	}
	for _, m := range slices.Concat(spaceMetrics(), certificateMetrics()) {
		if value, isKnown := m.value(&raft.Status{Space: s.Disk.Space, Certificate: s.Certificate}); isKnown {
			g.write(m.name, m.help, "", value)
		}
	}
	for _, m := range fsmMetrics() {
		if value, isKnown := groups.fsm[m.name]; isKnown {
			g.write(m.name, m.help, "", value)
		}
	}
	g.write("raft_disputed_index", helpDisputed, "", float64(groups.disputedIndex))
	g.write("raft_write_age_seconds", helpWriteAge, "", s.Disk.WriteAge.Seconds())
	if s.Disk.WriteTime.Duration > 0 {
		g.write("raft_write_time_seconds", helpWriteTime, "", s.Disk.WriteTime.Seconds())
	}
	g.write("raft_store_failed", helpStoreFailed, "", number(s.Disk.Error != "" || groups.hasStoreError || len(s.Failed) > 0))
	g.write("raft_release", helpRelease, "", float64(s.Release))
	g.write("raft_last_backup_timestamp_seconds", helpLastBackup, "", float64(groups.lastBackup))
	// The certificate is the host's, and may expire while no group runs.
	groups.conditions.own |= health.If(orNone(s.Certificate).Warning != "", health.CertificateExpires)
	groups.conditions.write(&g)
	groups.services.write(&g)
	return g.text.String()
}

// metricWriter builds the text format of Prometheus. All values of one metric must be written
// consecutively.
type metricWriter struct {
	text strings.Builder
	last string // name of the metric written last
}

// write adds one sample of a Prometheus gauge, labeled with member unless that is empty.
func (g *metricWriter) write(name, help string, member raft.ServerID, value float64) {
	g.writeLabeled(name, help, memberLabel(member), value)
}

// memberLabel returns the label that names a member, or "" for an empty ID.
func memberLabel(id raft.ServerID) string {
	if id == "" {
		return ""
	}
	return `member="` + labelValue(string(id)) + `"`
}

// writeLabeled adds one sample of a Prometheus gauge with the given labels, which may be empty.
func (g *metricWriter) writeLabeled(name, help, labels string, value float64) {
	g.describe(name, "gauge", help)
	g.writeSample(name, labels, value)
}

// describe adds the help and the type of a metric, unless the previous sample was of that metric.
func (g *metricWriter) describe(name, kind, help string) {
	if name != g.last {
		fmt.Fprintf(&g.text, "# HELP %s %s\n# TYPE %s %s\n", name, help, name, kind)
		g.last = name
	}
}

func (g *metricWriter) writeSample(name, labels string, value float64) {
	if labels != "" {
		name += "{" + labels + "}"
	}
	fmt.Fprintln(&g.text, name, strconv.FormatFloat(value, 'f', -1, 64))
}

// labelValue escapes a text for use as the value of a Prometheus label.
func labelValue(text string) string {
	return strings.NewReplacer(`\`, `\\`, `"`, `\"`, "\n", `\n`).Replace(strings.ToValidUTF8(text, "\uFFFD"))
}

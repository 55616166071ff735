package raftadmin

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/health"
	"github.com/hashicorp/raft/internal/private"
	"github.com/hashicorp/raft/internal/testkit/need"
	"github.com/hashicorp/raft/raftgroups"
)

// This file tests the alert rules of deploy/raft-rules.yml with promtool, on the metrics that the
// handler serves.

func readAlertRules(t *testing.T) string {
	t.Helper()
	rules, err := os.ReadFile("../deploy/raft-rules.yml")
	must(t, err)
	return string(rules)
}

// A pager gets only an alert's labels and annotations, so these must have the severity, the warning,
// a link to the manual and a description. Package house checks where the link leads.
func TestAlertsSayWhatToDo(t *testing.T) {
	warnings := map[string]string{
		"RaftFileDamaged": "Do not restart", "RaftCertificateFailed": "Do not restart",
		"RaftLastCopy": "Do not empty", "RaftDiverged": "Keep a copy", "RaftDiskFull": "never delete",
	}
	form := regexp.MustCompile(`labels: \{severity: (?:critical|warning)\}\s+annotations:\s+summary: "(.+)"\s+runbook_url: docs/\w+/\S+\s+description: ".+"`)
	for _, rule := range strings.Split(readAlertRules(t), "- alert: ")[1:] {
		name := strings.Fields(rule)[0]
		switch found := form.FindStringSubmatch(rule); {
		case found == nil:
			t.Errorf("%s lacks a severity, a summary, a link or a description", name)
		case !strings.Contains(found[1], warnings[name]):
			t.Errorf("the summary of %s lacks %q", name, warnings[name])
		}
	}
}

// alerting returns the answers of a cluster in which n1 is in a condition, and the alert that must
// fire.
func alerting(c health.Conditions) (cluster, string) {
	all := healthy(3)
	own, reporter, alert := all[0].status, all[0].status, "RaftCondition"
	switch c {
	case health.NoEntries, health.OtherCluster:
		reporter = all[1].status
	case health.CatchingUp:
		reporter, alert = all[1].status, "RaftConditionLasts"
	case health.Replaying, health.FSMLags, health.Staging, health.LostLog, health.Uncompared, health.Misconfigured, health.VotersDiffer:
		alert = "RaftConditionLasts"
	case health.FileDamaged:
		alert = "RaftFileDamaged"
	case health.SnapshotTooLarge:
		alert = "RaftSnapshotTooLarge"
	case health.SnapshotLoop:
		reporter, alert = all[1].status, "RaftSnapshotLoop"
	case health.Disputing:
		own.DisputedIndex, alert = 7, "RaftLastCopy"
	case health.DiskFails, health.NoState:
		own.StoreError, alert = "failed", "RaftStoreFailed"
	case health.DiskHangs:
		own.WriteAge.Duration, alert = time.Minute, "RaftDiskSlow"
	case health.DiskSlow:
		own.WriteTime.Duration, alert = time.Second, "RaftDiskSlow"
	case health.DiskLow:
		own.Space, alert = &raft.Space{Low: true}, "RaftDiskFillingUp"
	case health.DiskFull:
		own.Space, alert = &raft.Space{Full: true}, "RaftDiskFull"
	case health.TooOld:
		own.RequiredVersion, alert = 2, "RaftServerTooOld"
	case health.Diverged:
		all, alert = all.compared("n1", "n2 n3", "n1"), "RaftDiverged"
	case health.StatesDiffer:
		all, alert = all.compared("", "n1", "n2", "n3"), "RaftStatesDiffer"
	case health.CertificateExpires:
		alert = "RaftCertificateExpires"
	}
	reporter.Problems = []raft.Problem{{Server: "n1", Condition: c.String()}}
	return all, alert
}

// scrape returns the samples that Prometheus gets from each server of a cluster.
func (c cluster) scrape() (scraped []string) {
	for _, a := range c {
		if a.status == nil {
			scraped = append(scraped, "up 0\n")
		} else {
			scraped = append(scraped, "up 1\n"+metricsText(a.status, private.Gauges{}))
		}
	}
	return scraped
}

// alertTest returns a test for promtool. In it the metrics of a cluster stay the same for four
// hours, after which the given alert must fire, or none if that is empty. "no NAME" must not fire.
func alertTest(name string, scraped []string, alert string) string {
	text := fmt.Sprintf("  - name: %s\n    interval: 4m\n    input_series:\n", name)
	for instance, samples := range scraped {
		for line := range strings.Lines(samples) {
			series, value, _ := strings.Cut(strings.TrimSpace(line), " ")
			if metric, labels, _ := strings.Cut(strings.TrimSuffix(series, "}"), "{"); metric != "#" {
				text += fmt.Sprintf("      - {series: '%s{job=\"raft\",instance=\"%d\",%s}', values: '%s+0x60'}\n", metric, instance, labels, value)
			}
		}
	}
	expr := `count(ALERTS{alertname="` + alert + `",alertstate="firing"}) > bool 0`
	if alert == "" {
		expr = "absent(ALERTS)"
	} else if name, isQuiet := strings.CutPrefix(alert, "no "); isQuiet {
		expr = `absent(count(ALERTS{alertname="` + name + `"}))`
	}
	return text + fmt.Sprintf("    promql_expr_test:\n      - {expr: '%s', eval_time: 4h, exp_samples: [{labels: '{}', value: 1}]}\n", expr)
}

// vanishingTest is a test for promtool in which three jobs lose their only target after 40 minutes.
// Prometheus still lists the job raft-empty, and not raft-retired. raft-moved gets another target.
const vanishingTest = `  - name: all servers vanish
    interval: 4m
    input_series:
      - {series: 'up{job="raft-empty",instance="0"}', values: '1x10 stale'}
      - {series: 'up{job="raft-retired",instance="0"}', values: '1x10 stale'}
      - {series: 'up{job="raft-moved",instance="0"}', values: '1x10 stale'}
      - {series: 'up{job="raft-moved",instance="1"}', values: '_x10 1x50'}
      - {series: 'prometheus_target_scrape_pool_targets{job="prometheus",scrape_job="raft-empty"}', values: '1x10 0x50'}
    promql_expr_test:
      - expr: &vanished count by (job) (ALERTS{alertname="RaftServersVanished",alertstate="firing"})
        eval_time: 80m
        exp_samples: [{labels: '{job="raft-empty"}', value: 1}, {labels: '{job="raft-retired"}', value: 1}]
      - expr: *vanished
        eval_time: 2h
        exp_samples: [{labels: '{job="raft-empty"}', value: 1}]
`

// backupTest is a test for promtool with a sample every hour. All jobs but raft-never and raft-young
// deliver a backup after ten hours. raft-daily and raft-moved deliver more, and raft-retired ends.
const backupTest = `  - name: backups
    interval: 1h
    input_series:
      - {series: 'raft_last_backup_timestamp_seconds{job="raft-never",instance="0"}', values: '0x60'}
      - {series: 'raft_last_backup_timestamp_seconds{job="raft-young",instance="0"}', values: '_x20 0x40'}
      - {series: 'raft_last_backup_timestamp_seconds{job="raft-once",instance="0"}', values: '0x9 10x50'}
      - {series: 'raft_last_backup_timestamp_seconds{job="raft-restarted",instance="0"}', values: '0x9 10 0x40 stale 0x7'}
      - {series: 'raft_last_backup_timestamp_seconds{job="raft-daily",instance="0"}', values: '0x9 10x23 34 0x25'}
      - {series: 'raft_last_backup_timestamp_seconds{job="raft-moved",instance="0"}', values: '0x9 10x50'}
      - {series: 'raft_last_backup_timestamp_seconds{job="raft-moved",instance="1"}', values: '_x30 0 31 stale'}
      - {series: 'raft_last_backup_timestamp_seconds{job="raft-retired",instance="0"}', values: '0x9 10x20 stale'}
      - {series: 'up{job="raft-never"}', values: '1x60'}
      - {series: 'up{job="raft-young"}', values: '1x60'}
      - {series: 'up{job="raft-once"}', values: '1x60'}
      - {series: 'up{job="raft-restarted"}', values: '1x60'}
      - {series: 'up{job="raft-daily"}', values: '1x60'}
      - {series: 'up{job="raft-moved"}', values: '1x60'}
      - {series: 'up{job="raft-retired"}', values: '1x30 stale'}
    promql_expr_test:
      - {expr: &late 'count by (job) (ALERTS{alertname="RaftNoBackup",alertstate="firing"})', eval_time: 47h, exp_samples: []}
      - {expr: *late, eval_time: 57h, exp_samples: [{labels: '{job="raft-never"}', value: 1}]}
      - expr: *late
        eval_time: 59h
        exp_samples: [{labels: '{job="raft-never"}', value: 1}, {labels: '{job="raft-once"}', value: 1}, {labels: '{job="raft-restarted"}', value: 1}]
`

// failedBackupTest is a test for promtool with the metrics of node_exporter and kube-state-metrics.
// The unit on m1 fails, and later succeeds. In the namespace a the job fails and a later one
// succeeds, in b the last success is older than the failure, and in c there has been none.
const failedBackupTest = `  - name: failed backups
    interval: 4m
    input_series:
      - {series: 'node_systemd_unit_state{instance="m1",name="kv-backup.service",state="failed"}', values: '1x10 0x10'}
      - {series: 'node_systemd_unit_state{instance="m1",name="kv-backup.service",state="inactive"}', values: '0x10 1x10'}
      - {series: 'node_systemd_unit_state{instance="m1",name="mail-backup.service",state="failed"}', values: '1x20'}
      - {series: 'kube_job_failed{namespace="a",job_name="kv-backup-1",condition="true"}', values: '1x20'}
      - {series: 'kube_job_failed{namespace="a",job_name="mail-backup-1",condition="true"}', values: '1x20'}
      - {series: 'kube_job_failed{namespace="b",job_name="kv-backup-1",condition="true"}', values: '1x20'}
      - {series: 'kube_job_failed{namespace="c",job_name="kv-backup-1",condition="true"}', values: '1x20'}
      - {series: 'kube_job_failed{namespace="d",job_name="kv-backup-1",condition="false"}', values: '1x20'}
      - {series: 'kube_job_status_start_time{namespace="a",job_name="kv-backup-1"}', values: '100x20'}
      - {series: 'kube_job_status_start_time{namespace="b",job_name="kv-backup-1"}', values: '100x20'}
      - {series: 'kube_job_status_start_time{namespace="c",job_name="kv-backup-1"}', values: '100x20'}
      - {series: 'kube_cronjob_status_last_successful_time{namespace="a",cronjob="kv-backup"}', values: '50x10 2600x10'}
      - {series: 'kube_cronjob_status_last_successful_time{namespace="b",cronjob="kv-backup"}', values: '50x20'}
      - {series: 'kube_cronjob_status_last_successful_time{namespace="b",cronjob="mail-backup"}', values: '200x20'}
    promql_expr_test:
      - expr: &failed count by (instance, namespace) (ALERTS{alertname="RaftBackupFailed",alertstate="firing"})
        eval_time: 20m
        exp_samples:
          - {labels: '{instance="m1"}', value: 1}
          - {labels: '{namespace="a"}', value: 1}
          - {labels: '{namespace="b"}', value: 1}
          - {labels: '{namespace="c"}', value: 1}
      - expr: *failed
        eval_time: 80m
        exp_samples: [{labels: '{namespace="b"}', value: 1}, {labels: '{namespace="c"}', value: 1}]
`

// leaderChangesTest is a test for promtool in which a server sees a new leader at every scrape.
const leaderChangesTest = `  - name: the leader keeps changing
    interval: 2m
    input_series:
      - {series: 'raft_leader_changes_total{job="raft",instance="0"}', values: '1+1x20'}
      - {series: 'raft_start_time_seconds{job="raft",instance="0"}', values: '0x20'}
      - {series: 'up{job="raft",instance="0"}', values: '1x20'}
    promql_expr_test:
      - {expr: 'count(ALERTS{alertname="RaftLeaderChanges",alertstate="firing"})', eval_time: 40m, exp_samples: [{labels: '{}', value: 1}]}
`

// restartsTest is a test for promtool in which a server restarts every twelve minutes for two
// hours, and then runs.
const restartsTest = `  - name: a server keeps restarting
    interval: 12m
    input_series:
      - {series: 'raft_start_time_seconds{job="raft",instance="0"}', values: '0+720x10 7200x10'}
    promql_expr_test:
      - {expr: &restarts 'count(ALERTS{alertname="RaftServerRestarts",alertstate="firing"})', eval_time: 2h, exp_samples: [{labels: '{}', value: 1}]}
      - {expr: *restarts, eval_time: 4h, exp_samples: []}
`

// Every condition makes an alert fire, every alert fires for something, and all are quiet in a
// healthy cluster.
func TestAlertRules(t *testing.T) {
	need.Slow(t)
	needTools(t, "promtool")
	rules := readAlertRules(t)
	tests, quiet := "rule_files: [rules.yml]\nevaluation_interval: 20m\ntests:\n", captures(`alert: (\w+)`, rules)
	addText := func(test, alert string) {
		tests, quiet = tests+test, slices.DeleteFunc(quiet, func(a string) bool { return a == alert })
	}
	addText(vanishingTest, "RaftServersVanished")
	addText(backupTest, "RaftNoBackup")
	addText(failedBackupTest, "RaftBackupFailed")
	addText(leaderChangesTest, "RaftLeaderChanges")
	addText(restartsTest, "RaftServerRestarts")
	addScraped := func(name string, scraped []string, alert string) { addText(alertTest(name, scraped, alert), alert) }
	add := func(name string, c cluster, alert string) { addScraped(name, c.scrape(), alert) }
	host := func(s raftgroups.Status) []string { return []string{"up 1\n" + hostMetricsText(&s, groupSummary{})} }
	addScraped("a healthy host", host(raftgroups.Status{Running: 1, Leading: 1}), "")
	addScraped("a group at risk", host(raftgroups.Status{Running: 1, Leading: 1, AtRisk: 1}), "RaftGroupsAtRisk")
	addScraped("a stopped group", host(raftgroups.Status{Running: 1, Leading: 1, Stopped: []string{"g2"}}), "RaftGroupsStopped")
	addScraped("the CA of a host without groups", host(raftgroups.Status{Certificate: &raft.Certificate{Warning: "expires"}}), "RaftCertificateExpires")
	addScraped("a group in an election", host(raftgroups.Status{Running: 1, Leaderless: []string{"g1"}}), "")
	inTouch := host(raftgroups.Status{Running: 2, Leading: 1})[0]
	leaderless := "up 1\n" + hostMetricsText(&raftgroups.Status{Running: 2, Leaderless: []string{"g1"}}, groupSummary{stalled: 1})
	addScraped("a host that is cut off", []string{inTouch, inTouch, leaderless}, "RaftWritesStalled")
	addScraped("the other hosts have leaders", []string{inTouch, inTouch, leaderless}, "no RaftNoLeader")
	addScraped("a group without a quorum", []string{inTouch, leaderless, "up 0\n"}, "RaftWritesStalled")
	addScraped("no host has a leader", []string{leaderless, leaderless, "up 0\n"}, "RaftNoLeader")
	for c := range (health.All &^ health.Preferences).Each() {
		all, alert := alerting(c)
		add(c.String(), all, alert)
	}
	add("an election", healthy(3).leaderless(), "RaftNoLeader")
	add("an outage", healthy(3).leaderless(), "RaftWritesStalled")
	add("a server that stays down", healthy(3).dead(1), "RaftServerStaysDown")
	add("a server without a target", healthy(3).dead(1)[1:], "RaftServerStaysDown")
	add("a member without a target", healthy(3)[1:], "RaftMemberNotScraped")
	add("a dead server", healthy(3).dead(1), "RaftServerDown")
	add("a cut", healthy(3).replication(1, func(r *raft.Replication) { r.Phase = phaseUnreachable }), "RaftServerUnreachable")
	add("a bad certificate", healthy(3).change(1, func(s *raft.Status) {
		s.Certificate = &raft.Certificate{Error: "bad"}
		list(s, health.CertificateRefused)
	}), "RaftCertificateFailed")
	add("a missed comparison", healthy(3).compared("", "n1 n2").change(1, func(s *raft.Status) {
		s.Comparison.Missing = map[raft.ServerID]string{"n3": "no digest"}
	}), "RaftNotCompared")
	well := healthy(3).compared("", "n1 n2 n3").versioned(2)
	for _, a := range well {
		a.status.Space, a.status.Certificate = new(raft.Space), &raft.Certificate{Expires: time.Now().Add(time.Hour)}
	}
	add("all is well", well, "")
	if len(quiet) > 0 {
		t.Errorf("no test makes %v fire", quiet)
	}
	dir := t.TempDir()
	must(t, os.WriteFile(filepath.Join(dir, "rules.yml"), []byte(rules), 0o600))
	must(t, os.WriteFile(filepath.Join(dir, "tests.yml"), []byte(tests), 0o600))
	if out, err := exec.Command("promtool", "test", "rules", filepath.Join(dir, "tests.yml")).CombinedOutput(); err != nil {
		t.Errorf("promtool: %v\n%s", err, out)
	}
}

// The manual's table has each condition, in the order of their names, with the abilities that it
// takes away.
func TestManualConditions(t *testing.T) {
	var want []string
	for c := range (health.All &^ health.Preferences).Each() {
		var lost []string
		for i, name := range []string{"store", "keep up", "vote", "serve", "lead", "restart"} {
			if !c.Allow(1 << i) {
				lost = append(lost, name)
			}
		}
		want = append(want, fmt.Sprintf("%v: %s", c, strings.Join(lost, ", ")))
		if conditionDescriptions[c] == "" {
			t.Errorf("the condition %v has no description", c)
		}
	}
	_, table, _ := strings.Cut(readManual(t, "reference/conditions.md"), "| Condition | What to do |")
	var got []string
	for _, row := range strings.Split(strings.TrimSpace(table), "\n")[2:] {
		cells := strings.Split(row, "|")
		got = append(got, fmt.Sprintf("%s: %s", strings.Trim(cells[1], " `"), strings.TrimSpace(cells[4])))
	}
	slices.Sort(want)
	if !slices.Equal(got, want) {
		t.Errorf("the manual has\n%s\nwant\n%s", strings.Join(got, "\n"), strings.Join(want, "\n"))
	}
}

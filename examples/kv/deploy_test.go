package main

import (
	"encoding/json"
	"fmt"
	"net/http"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/hashicorp/raft/internal/testkit/need"
)

// This file tests the unit and the dashboard in the repository's directory deploy.

func readDeployed(t *testing.T, name string) string {
	t.Helper()
	text, err := os.ReadFile(filepath.Join("..", "..", "deploy", name))
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

func writeTemp(t *testing.T, name, text string) (path string) {
	t.Helper()
	path = filepath.Join(t.TempDir(), name)
	if err := os.WriteFile(path, []byte(text), 0o644); err != nil {
		t.Fatal(err)
	}
	return path
}

func TestSystemdAcceptsTheUnit(t *testing.T) {
	need.Tools(t, "systemd-analyze")
	// The program must exist, although it is not run.
	unit := strings.Replace(readDeployed(t, "kv.service"), "/usr/local/bin/kv", "/bin/true", 1)
	out, err := exec.Command("systemd-analyze", "verify", writeTemp(t, "kv.service", unit)).CombinedOutput()
	// A misspelled setting causes only a warning.
	if err != nil || strings.Contains(string(out), "kv.service") {
		t.Errorf("systemd-analyze verify: %v\n%s", err, out)
	}
}

// The unit does not listen at localhost, so only a token allows a backup.
func TestUnitHasValidFlags(t *testing.T) {
	_, flags, _ := strings.Cut(readDeployed(t, "kv.service"), "ExecStart=/usr/local/bin/kv")
	flags, _, _ = strings.Cut(strings.ReplaceAll(flags, "\\\n", ""), "\n")
	flags = strings.NewReplacer("${ID}", "n1", "${HOST}", "127.0.0.1", "${JOIN}", "127.0.0.1:7000").Replace(flags)
	const token = "0123456789abcdef"
	flags = strings.Replace(flags, "/etc/kv.token", writeTemp(t, "token", token), 1)
	conf, err := parseConfig(strings.Fields(flags), t.Output())
	if err != nil {
		t.Fatal(err)
	}
	if conf.adminToken != token {
		t.Error("the unit sets no token")
	}
}

func TestEveryDashboardQueryReturnsData(t *testing.T) {
	need.Tools(t, "prometheus")
	t.Parallel()
	nodes := startCluster(t, func(c *config) { c.store = "wal" })
	nodes[0].must(http.StatusNoContent, "PUT", "/kv/a", "1")
	prometheus := startPrometheus(t, nodes)
	variables := strings.NewReplacer("$job", "raft", "$__rate_interval", "1m")
	for _, query := range dashboardQueries(t) {
		waitFor(t, "data for "+query, func() bool { return returnsData(prometheus, variables.Replace(query)) })
	}
}

// dashboardQueries returns the queries of the dashboard's variable and of its panels.
func dashboardQueries(t *testing.T) []string {
	var dashboard struct {
		Panels []struct{ Targets []struct{ Expr string } }
	}
	text := readDeployed(t, "dashboard.json")
	if err := json.Unmarshal([]byte(text), &dashboard); err != nil || len(dashboard.Panels) == 0 {
		t.Fatalf("the dashboard has no panels: %v", err)
	}
	queries := regexp.MustCompile(`label_values\((\w+), job\)`).FindStringSubmatch(text)[1:]
	for _, panel := range dashboard.Panels {
		for _, target := range panel.Targets {
			queries = append(queries, target.Expr)
		}
	}
	return queries
}

// startPrometheus starts a Prometheus that scrapes the nodes, and returns its address.
func startPrometheus(t *testing.T, nodes []*testNode) string {
	config := "scrape_configs:\n- job_name: raft\n  scrape_interval: 500ms\n  metrics_path: /raft/metrics\n  static_configs:\n"
	for _, n := range nodes {
		config += fmt.Sprintf("  - targets: ['%s']\n", n.addr)
	}
	address := freeAddr(t)
	cmd := exec.CommandContext(t.Context(), "prometheus", "--config.file="+writeTemp(t, "prometheus.yml", config),
		"--storage.tsdb.path="+t.TempDir(), "--web.listen-address="+address, "--log.level=warn")
	cmd.Stderr = t.Output()
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { cmd.Wait() })
	return address
}

func returnsData(prometheus, query string) bool {
	resp, err := http.PostForm("http://"+prometheus+"/api/v1/query", url.Values{"query": {query}})
	if err != nil {
		return false
	}
	defer resp.Body.Close()
	var answer struct{ Data struct{ Result []any } }
	return json.NewDecoder(resp.Body).Decode(&answer) == nil && len(answer.Data.Result) > 0
}

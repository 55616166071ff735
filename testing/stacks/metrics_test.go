package stacks

import (
	"encoding/json"
	"io"
	"log/slog"
	"net"
	"slices"
	"strings"
	"testing"

	armon "github.com/armon/go-metrics"
	"github.com/armon/go-metrics/datadog"
	armonprom "github.com/armon/go-metrics/prometheus"
	hashicorp "github.com/hashicorp/go-metrics"
	hashicorpprom "github.com/hashicorp/go-metrics/prometheus"
	"github.com/hashicorp/raft/raftnode"
	"github.com/prometheus/client_golang/prometheus"
	dto "github.com/prometheus/client_model/go"
)

// Both libraries have their default settings, and a sink on one registry. That fails every scrape,
// and the way out in the warning works.
func TestPrometheusSinksInBothLibraries(t *testing.T) {
	scrape := func(blocked []string) (prefixes []string, families []*dto.MetricFamily, err error) {
		registry := prometheus.NewRegistry()
		older, olderErr := armonprom.NewPrometheusSinkFrom(armonprom.PrometheusOpts{Name: "armon", Registerer: registry})
		newer, newerErr := hashicorpprom.NewPrometheusSinkFrom(hashicorpprom.PrometheusOpts{Name: "hashicorp", Registerer: registry})
		ofOlder, ofNewer := armon.DefaultConfig("svc"), hashicorp.DefaultConfig("svc")
		ofOlder.HostName, ofNewer.HostName = "machine", "machine"
		ofOlder.EnableRuntimeMetrics, ofNewer.EnableRuntimeMetrics, ofOlder.BlockedPrefixes = false, false, blocked
		must(t, olderErr, newerErr)
		_, olderErr = armon.NewGlobal(ofOlder, older)
		_, newerErr = hashicorp.NewGlobal(ofNewer, newer)
		must(t, olderErr, newerErr)
		defer armon.Shutdown()
		defer hashicorp.Shutdown()

		var log text
		node := openNode(t, raftnode.Config{Logger: slog.New(slog.NewJSONHandler(&log, nil))}, noise(0))
		write(t, node, nil)
		must(t, node.Shutdown(t.Context()))
		for line := range strings.Lines(log.String()) {
			var warning struct{ Prefixes string }
			must(t, json.Unmarshal([]byte(line), &warning))
			prefixes = append(prefixes, strings.Fields(warning.Prefixes)...)
		}
		families, err = registry.Gather()
		return prefixes, families, err
	}
	prefixes, _, err := scrape(nil)
	if err == nil || len(prefixes) == 0 {
		t.Fatalf("the scrape has the error %v, and the warning names %q", err, prefixes)
	}
	left, families, err := scrape(prefixes)
	if err != nil || len(left) > 0 || !slices.ContainsFunc(families, func(f *dto.MetricFamily) bool { return f.GetName() == "svc_raft_apply" }) {
		t.Errorf("with %q blocked, the scrape has %d families and the error %v, and the warning names %q", prefixes, len(families), err, left)
	}
}

// The sink for statsd appends labels to a name in place, and that for DogStatsD cuts the name of the
// machine out of it.
func TestStatsdSinksKeepTheNames(t *testing.T) {
	for name, tt := range map[string]struct {
		open func(address string) (armon.MetricSink, error)
		want string
	}{
		"statsd":    {func(address string) (armon.MetricSink, error) { return armon.NewStatsdSink(address) }, "raft.fsm.apply"},
		"DogStatsD": {func(address string) (armon.MetricSink, error) { return datadog.NewDogStatsdSink(address, "raft") }, "fsm.apply"},
	} {
		t.Run(name, func(t *testing.T) {
			agent, err := net.ListenPacket("udp", "127.0.0.1:0")
			must(t, err)
			defer agent.Close()
			var received text
			go func() {
				for packet := make([]byte, 64<<10); ; {
					n, _, err := agent.ReadFrom(packet)
					if err != nil {
						return
					}
					io.WriteString(&received, "\n"+string(packet[:n]))
				}
			}()
			sink, err := tt.open(agent.LocalAddr().String())
			must(t, err)
			config := armon.DefaultConfig("")
			config.EnableHostname, config.EnableRuntimeMetrics = false, false
			_, err = armon.NewGlobal(config, sink)
			must(t, err)
			t.Cleanup(armon.Shutdown) // after the nodes, because the sink must get nothing once it is shut down

			c := startCluster(t, quiet, 0)
			await(t, "the agent has many samples of "+tt.want, func() bool {
				c.leader(t)
				return strings.Count(received.String(), "\n"+tt.want+":") > 20
			})
			if strings.Contains(received.String(), "apply.apply") {
				t.Error("the sink has garbled a name")
			}
		})
	}
}

package stacks

import (
	"bytes"
	"encoding/json"
	"io"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
	"github.com/rs/zerolog"
	"go.uber.org/zap"
	"go.uber.org/zap/exp/zapslog"
	"go.uber.org/zap/zapcore"
)

// inUTC are the options of a service that formats its timestamps itself. Value.Time panics for any
// other kind of value.
var inUTC = &slog.HandlerOptions{Level: slog.LevelDebug - 4, AddSource: true, ReplaceAttr: func(groups []string, a slog.Attr) slog.Attr {
	switch {
	case len(groups) > 0:
	case a.Key == slog.TimeKey:
		a.Value = slog.StringValue(a.Value.Time().UTC().Format(time.RFC3339))
	case a.Key == slog.SourceKey:
		a.Value = slog.StringValue(a.Value.Any().(*slog.Source).File)
	}
	return a
}}

// While a cluster and hosts lose servers, change members and restore a backup, each line is flat
// JSON with short values and no repeated key.
func TestLogLinesArePlain(t *testing.T) {
	var ofSlog, ofZap, ofZerolog text
	logger := slog.New(slog.NewMultiHandler(
		slog.NewJSONHandler(&ofSlog, inUTC),
		slog.NewTextHandler(io.Discard, inUTC),
		zapslog.NewHandler(zapcore.NewCore(zapcore.NewJSONEncoder(zap.NewProductionEncoderConfig()), zapcore.AddSync(&ofZap), zap.DebugLevel),
			zapslog.AddStacktraceAt(slog.LevelError+1)),
		zerolog.NewSlogHandler(zerolog.New(&ofZerolog).With().Timestamp().Logger())))
	synctest.Test(t, func(t *testing.T) {
		c := startCluster(t, logger, 100)
		for _, id := range []string{c.follower(t), c.leader(t)} {
			c.Isolate(id)
			time.Sleep(2 * time.Minute)
			c.Reconnect(id)
		}
		var backup bytes.Buffer
		follower, leader := c.follower(t), c.nodes[c.leader(t)]
		must(t, leader.Backup(t.Context(), &backup), leader.RestoreBackup(t.Context(), &backup),
			leader.AddNonvoter("d", "d", 0, 0).Error(), leader.RemoveServer(raft.ServerID(follower), 0, 0).Error())

		_, network := startHosts(t, logger, "g1", "g2", "g3")
		network.Isolate("a")
		time.Sleep(2 * time.Minute)
	})
	for name, log := range map[string]*text{"slog": &ofSlog, "zap": &ofZap, "zerolog": &ofZerolog} {
		if !strings.Contains(log.String(), `"time-value"`) {
			t.Errorf("%s has no line about a silent follower", name)
		}
		for line := range strings.Lines(log.String()) {
			checkLine(t, line)
		}
	}
}

func checkLine(t *testing.T, line string) {
	t.Helper()
	d, seen := json.NewDecoder(strings.NewReader(line)), map[json.Token]bool{}
	_, err := d.Token()
	for must(t, err); d.More(); {
		var value json.RawMessage
		key, err := d.Token()
		must(t, err, d.Decode(&value))
		if seen[key] || value[0] == '{' || value[0] == '[' || len(value) > 1000 {
			t.Errorf("the key %q is repeated, or its value is not short and plain: %s", key, line)
		}
		seen[key] = true
	}
}

package raftgroups_test

import (
	"encoding/json"
	"fmt"
	"log/slog"
	"strings"
	"testing"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft/raftgroups"
	"github.com/hashicorp/raft/raftnode"
)

func TestPrintedConfigsShowAllButTheSecret(t *testing.T) {
	secret := strings.Repeat("0a", 16)
	node, host := raftnode.Config{Dir: "data", Secret: secret}, raftgroups.Config{Dir: "data", Secret: secret}
	for _, value := range []any{node, &node, []raftnode.Config{node}, host, &host, struct{ Raft *raftgroups.Config }{&host}} {
		var out strings.Builder
		fmt.Fprintf(&out, "%v\n%+[1]v\n%#[1]v\n%[1]s\n%[1]q\n", value)
		slog.New(slog.NewTextHandler(&out, nil)).Info("starting", "config", value)
		slog.New(slog.NewJSONHandler(&out, nil)).Info("starting", "config", value)
		hclog.New(&hclog.LoggerOptions{Output: &out}).Info("starting", "config", value)
		hclog.New(&hclog.LoggerOptions{Output: &out, JSONFormat: true}).Info("starting", "config", value)
		if err := json.NewEncoder(&out).Encode(value); err != nil {
			t.Error(err)
		}
		if text := out.String(); strings.Contains(text, secret) || strings.Count(text, "data") != 10 {
			t.Errorf("a %T is printed as:\n%s", value, text)
		}
	}
	if text := fmt.Sprintf("%#v", node); !strings.HasPrefix(text, `raftnode.Config{Dir:"data"`) {
		t.Errorf("the type is lost: %s", text)
	}
}

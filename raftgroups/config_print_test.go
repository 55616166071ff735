package raftgroups_test

import (
	"encoding/json"
	"fmt"
	"log/slog"
	"reflect"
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
		hclog.New(&hclog.LoggerOptions{Output: &out}).Info("starting", "config", value)
		if text := out.String(); strings.Contains(text, secret) || strings.Count(text, "data") != 7 {
			t.Errorf("a %T is printed as:\n%s", value, text)
		}
	}
	if text := fmt.Sprintf("%#v", node); !strings.HasPrefix(text, `raftnode.Config{Dir:"data"`) {
		t.Errorf("the type is lost: %s", text)
	}
}

func TestSlogHidesTheSecretInJSON(t *testing.T) {
	secret := strings.Repeat("0a", 16)
	node, host := raftnode.Config{Dir: "data", Secret: secret}, raftgroups.Config{Dir: "data", Secret: secret}
	for _, value := range []any{node, &node, struct{ raftnode.Config }{node}, host, &host, struct{ *raftgroups.Config }{&host}} {
		var out strings.Builder
		slog.New(slog.NewJSONHandler(&out, nil)).Info("starting", "config", value)
		if text := out.String(); strings.Contains(text, secret) || !strings.Contains(text, `"Dir":"data"`) {
			t.Errorf("a %T is logged as %s", value, text)
		}
	}
}

func TestSavedConfigsKeepEverything(t *testing.T) {
	type ofNode struct {
		raftnode.Config
		RequireLogin bool
	}
	type ofHost struct {
		raftgroups.Config
		RequireLogin bool
	}
	secret := strings.Repeat("0a", 16)
	node, host := raftnode.Config{Dir: "data", Secret: secret}, raftgroups.Config{Dir: "data", Secret: secret}
	for _, saved := range []any{&node, &host, &ofNode{node, true}, &ofHost{host, true}} {
		loaded := reflect.New(reflect.TypeOf(saved).Elem()).Interface()
		file, err := json.Marshal(saved)
		if err == nil {
			err = json.Unmarshal(file, loaded)
		}
		if err != nil || !reflect.DeepEqual(loaded, saved) {
			t.Errorf("a %T is saved as %s: %v", saved, file, err)
		}
	}
}

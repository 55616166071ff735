package compat

import (
	"fmt"
	"go/constant"
	"go/types"
	"os"
	"reflect"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/raftgroups"
	"github.com/hashicorp/raft/raftnode"
	"golang.org/x/tools/go/packages"
)

func TestSettingsListEveryFieldWithItsDefault(t *testing.T) {
	rows := settingsRows(t)
	for prefix, config := range map[string]any{
		"raft":       *raft.DefaultConfig(),
		"raftnode":   raftnode.Config{},
		"raftgroups": raftgroups.Config{},
		"transport":  raft.NetworkTransportConfig{},
	} {
		for _, field := range reflect.VisibleFields(reflect.TypeOf(config)) {
			if !field.IsExported() {
				continue
			}
			name, want := prefix+"."+field.Name, "unset"
			if value := reflect.ValueOf(config).FieldByIndex(field.Index); !value.IsZero() {
				want = formatSetting(value.Interface())
			}
			if !strings.HasPrefix(rows[name], want+" ") {
				t.Errorf("docs/reference/settings.md needs a row for %s with the default %s", name, want)
			}
			_, reloadable := reflect.TypeFor[raft.ReloadableConfig]().FieldByName(field.Name)
			if reloadable != strings.Contains(rows[name], "Reloadable.") {
				t.Errorf("docs/reference/settings.md is wrong on whether %s is reloadable", name)
			}
			delete(rows, name)
		}
	}
	for name := range rows {
		t.Errorf("docs/reference/settings.md lists %s, which does not exist", name)
	}
}

// The values that stand in for unset fields are mostly unexported constants, so this test reads
// them from the source.
func TestSettingsQuoteTheBuiltInValues(t *testing.T) {
	conf := &packages.Config{Mode: packages.NeedTypes | packages.NeedSyntax, Dir: "../../.."}
	pkgs, err := packages.Load(conf, ".", "./raftnode", "./raftgroups", "./internal/node/budget")
	must(t, err)
	number := func(pkg, name string) int64 {
		for _, p := range pkgs {
			if c, ok := p.Types.Scope().Lookup(name).(*types.Const); ok && p.Types.Name() == pkg {
				n, _ := constant.Int64Val(c.Val())
				return n
			}
		}
		t.Fatalf("package %s has no constant %s", pkg, name)
		return 0
	}
	rows := settingsRows(t)
	for _, tt := range []struct {
		row, format string
		value       any
	}{
		{"raft.CompareInterval", "(%s)", time.Duration(number("raft", "defaultCompareInterval"))},
		{"raftnode.ScrubInterval", "(%s)", time.Duration(number("raftnode", "defaultScrubInterval"))},
		{"raftgroups.Silence", "(%s)", time.Duration(number("raftgroups", "defaultSilence"))},
		{"raftgroups.MemoryBudget", "(%s MiB)", number("budget", "DefaultBytes") >> 20},
		{"raftgroups.Tune", "`SnapshotThreshold` %s,", number("raftgroups", "snapshotThreshold")},
		{"raftgroups.Tune", "`TrailingLogs` %s,", number("raftgroups", "trailingLogs")},
		{"transport.Timeout", "uses %s.", time.Duration(number("raftnode", "networkTimeout"))},
		{"transport.MaxPool", "keeps %s idle", number("raftnode", "maxIdle")},
		{"transport.MaxRPCsInFlight", "(%s)", raft.DefaultMaxRPCsInFlight},
	} {
		if want := fmt.Sprintf(tt.format, formatSetting(tt.value)); !strings.Contains(rows[tt.row], want) {
			t.Errorf("the row %s of docs/reference/settings.md lacks %q", tt.row, want)
		}
	}
}

// settingsRows maps each field in docs/reference/settings.md to the rest of its row.
func settingsRows(t *testing.T) map[string]string {
	t.Helper()
	page, err := os.ReadFile("../../../docs/reference/settings.md")
	must(t, err)
	rows := map[string]string{}
	row := regexp.MustCompile("(?m)^\\| `(\\w+\\.\\w+)` \\| (.*)")
	for _, m := range row.FindAllStringSubmatch(string(page), -1) {
		rows[m[1]] = m[2]
	}
	return rows
}

// formatSetting prints a value as the table does: 2m rather than 2m0s.
func formatSetting(value any) string {
	return strings.NewReplacer("h0m0s", "h", "m0s", "m").Replace(fmt.Sprint(value))
}

package nodes

import (
	"fmt"
	"os"
	"path/filepath"
	"reflect"
	"regexp"
	"strings"
	"testing"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/raftgroups"
	"github.com/hashicorp/raft/raftnode"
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

// settingsRows maps each field in docs/reference/settings.md to the rest of its row.
func settingsRows(t *testing.T) map[string]string {
	t.Helper()
	page, err := os.ReadFile(filepath.Join(root, "docs", "reference", "settings.md"))
	if err != nil {
		t.Fatal(err)
	}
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

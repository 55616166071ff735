package snapdir

import (
	"encoding/json"
	"strings"
	"testing"
)

func TestMissingFieldIsNamed(t *testing.T) {
	meta := Meta{Version: 1, ID: "1-2-3", Term: 1, Index: 2, Configuration: Configuration{[]Server{{ID: "a"}}}}
	whole, err := json.Marshal(metaFile{Meta: meta})
	if err != nil {
		t.Fatal(err)
	}
	for key, want := range map[string]string{"Version": "Version", "Size": "Size", "Suffrage": "Configuration.Servers[0].Suffrage"} {
		_, err := decodeMeta([]byte(strings.Replace(string(whole), key, "x", 1)), meta.ID, Members{})
		if err == nil || !strings.HasSuffix(err.Error(), "a field is missing: "+want) {
			t.Errorf("without %s the error is %v", key, err)
		}
	}
}

package phrase

import (
	"encoding/json"
	"testing"
)

func TestEscapes(t *testing.T) {
	for text, want := range map[string]string{
		"nœud 節 \\ \ufffd": "nœud 節 \\ \ufffd",
		"a\x1b[2J\r\n\t":   `a\x1b[2J\x0d\x0a\x09`,
		"\x7f\u009b\x9b":   `\u007f\u009b\x9b`,
		"\u202eab\u2028":   `\u202eab\u2028`,
	} {
		if got := PrintableLine(text); got != want {
			t.Errorf("Line(%q) = %q, want %q", text, got, want)
		}
		encoded, _ := json.MarshalIndent([]string{text}, "", "\t")
		var decoded []string
		if err := json.Unmarshal([]byte(PrintableText(string(encoded))), &decoded); err != nil || decoded[0] != string([]rune(text)) {
			t.Errorf("%q as JSON has become %q, %v", text, decoded, err)
		}
	}
}

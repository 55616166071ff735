package layout

import "testing"

// Only Windows escapes the names of its devices, so that other systems keep their directories.
func TestEscapeGroup(t *testing.T) {
	for name, want := range map[string][2]string{
		"orders": {"orders", "orders"}, "a/B.": {"a%2f%42%2e", "a%2f%42%2e"},
		"nul": {"nul", "%6eul"}, "con": {"con", "%63on"}, "aux": {"aux", "%61ux"}, "prn": {"prn", "%70rn"},
		"com1": {"com1", "%63om1"}, "lpt9": {"lpt9", "%6cpt9"},
		"null": {"null", "null"}, "com10": {"com10", "com10"}, "nul.x": {"nul%2ex", "nul%2ex"},
	} {
		if got := [2]string{EscapeGroup(name, false), EscapeGroup(name, true)}; got != want {
			t.Errorf("%s: got %q, want %q", name, got, want)
		}
	}
}

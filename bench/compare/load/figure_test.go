package load

import "testing"

func TestFigure(t *testing.T) {
	for value, want := range map[float64]string{
		0: "0", 0.01234: "0.0123", 0.9996: "1.00", 1.234: "1.23", 12.34: "12.3", 999.6: "1,000", 1234.5: "1,230", 1234567: "1,230,000",
	} {
		if got := Figure(value, 3); got != want {
			t.Errorf("%v is formatted as %s, want %s", value, got, want)
		}
	}
}

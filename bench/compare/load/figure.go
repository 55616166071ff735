package load

import (
	"math"
	"strconv"
)

// Figure formats v, rounded to the given number of significant digits. v must not be negative.
func Figure(v float64, digits int) string {
	if v == 0 {
		return "0"
	}
	v, _ = strconv.ParseFloat(strconv.FormatFloat(v, 'e', digits-1, 64), 64)
	if decimals := digits - 1 - int(math.Floor(math.Log10(v)+1e-9)); decimals > 0 {
		return strconv.FormatFloat(v, 'f', decimals, 64)
	}
	return WithCommas(strconv.FormatFloat(v, 'f', 0, 64))
}

// WithCommas separates the thousands of a whole number.
func WithCommas(digits string) string {
	for i := len(digits) - 3; i > 0; i -= 3 {
		digits = digits[:i] + "," + digits[i:]
	}
	return digits
}

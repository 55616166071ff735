// Package again provides exponential backoff for automatic reactions to faults, such as reconnecting or
// transferring leadership, when they do not help.
package again

import "time"

// Caution raises the threshold for a reaction each time that it has not helped, so that the next one needs a
// longer silence, or a longer time since the last. The threshold is capped, so the reaction is never disabled.
// The zero value has the lowest threshold.
type Caution struct {
	inVain int // the number of consecutive reactions that did not help
}

// InVain records a reaction that did not help, which doubles the threshold.
func (c *Caution) InVain() { c.inVain = min(c.inVain+1, enough) }

// enough caps the count of futile reactions. This many doublings take any threshold to its maximum.
const enough = 32

// Helped records a reaction that helped, which resets the threshold.
func (c *Caution) Helped() { c.inVain = 0 }

// Needs returns the threshold for the next reaction: least, doubled for each futile reaction, up to most.
func (c Caution) Needs(least, most time.Duration) time.Duration {
	for range c.inVain {
		if least >= most/2 {
			return max(least, most)
		}
		least *= 2
	}
	return least
}

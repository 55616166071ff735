package recipes

import ()

// goBack returns to the released binary, which must read the new binary's snapshots.
func goBack(c *cluster) {
	c.found(released)
	c.rollOut(stamped[StampedAdd]())
	c.snapshot()
	c.rollOut(released)
}

func goBackTooLate(c *cluster) {
	addField[StampedAdd](c)
	c.rollOut(released)
}

package state

import "llmos/proto/limits"

func checkOutbox(c *invariantChecker) {
	var total, beyondReserves int64
	for d := range c.s.Destinations() {
		var pending int64
		for range c.s.Outbox(d) {
			pending++
		}
		if pending != d.Pending || pending > limits.DestinationOutbox {
			c.fail("destination %s of user %s counts %d pending notifications, and the outbox has %d", d.Name, d.User, d.Pending, pending)
		}
		if len(d.Sealed) == 0 {
			c.fail("destination %s of user %s has no encrypted target", d.Name, d.User)
		}
		total += pending
		beyondReserves += max(pending-limits.DestinationOutboxReserve, 0)
	}
	if total != int64(c.s.OutboxLen()) || beyondReserves > limits.ClusterOutbox {
		c.fail("the outbox has %d notifications, of which %d have a destination", c.s.OutboxLen(), total)
	}
}

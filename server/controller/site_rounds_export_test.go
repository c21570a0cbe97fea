package controller

// CheckSiteRounds checks all waiting runs, as the leader does after a change to a part.
func (c *Controller) CheckSiteRounds() {
	for _, l := range c.loops {
		if l, isRoundLoop := l.(*siteRoundLoop); isRoundLoop {
			l.checkAt = 0
			l.run(c)
		}
	}
}

//go:build !race

package simulation

// checkOnlyTrustedQueueRunsWithoutIsolation withdraws the opt-out of security.multi_team. The queues have
// different members, so the setting turns on. No node can isolate, and the nodes trust only the queue team.
func (c *cluster) checkOnlyTrustedQueueRunsWithoutIsolation() {
	const config = `set_scheduler_config {changes_multi_team: true, config {multi_team_off: %t, health_drain_percent: %d}}`
	c.commitText(config, false, c.promises.hooks.drainPercent)
	c.promises.progressedAt = c.Now()
	untrusted := c.users.submitTo(labQueue+"/a", "ada", "short", "resources: {cpu: 10m, memory: 1Mi}")
	trusted := c.users.submit("ada", "short", "resources: {cpu: 10m, memory: 1Mi}")
	c.tickUntil(func() bool { return c.State().Job(trusted).GetEpoch() > 0 })
	if trusted == "" || untrusted == "" || c.State().Job(trusted).GetEpoch() == 0 || c.State().Job(untrusted).GetEpoch() > 0 {
		c.Failf("want job %q to start, and job %q to stay pending\n%s", trusted, untrusted, c.DescribeJobs())
	}
	c.commitText(config, true, c.promises.hooks.drainPercent)
	c.runUntilRest()
}

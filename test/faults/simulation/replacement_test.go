//go:build !race

package simulation

import (
	"fmt"
	"time"
)

// checkReplacementPassesWaitingGang stops the replica of a running trainer while a gang waits for the
// trainer's GPUs. The trainer needs a replica to finish, so the replacement must not queue behind the
// gang. The random load rarely shows that deadlock, because a user or a preemption ends it.
func (c *cluster) checkReplacementPassesWaitingGang() {
	const run = "min_run: 1h, inputs: [base], resources: {gpus: 1}, checkpoint: {path: out}, " +
		"services: [{name: rollout, command: x, inputs: [base], resources: {gpus: 1}, " +
		"service: {replicas: 1, weights: {initial: base, reload: /reload}}}]"
	for service := range c.State().Services() {
		c.commitText(`stop_job {job_id: %q}`, service.Id)
	}
	// A blocked job gets a reservation at once.
	c.commitText(`set_scheduler_config {config {multi_team_off: true, hold_after_ms: 1, health_drain_percent: %d}}`,
		c.promises.hooks.drainPercent)
	c.promises.progressedAt = c.Now()
	trainer := c.users.submit("ada", "train", run)
	if trainer == "" { // a fault has destroyed the initial weights
		return
	}
	c.tickUntil(func() bool { return c.State().Job(trainer).GetSavedStep() > 0 })

	// The gang is first in the queue, and min_run keeps it from preempting the trainer.
	c.users.submit("ada", "gang", fmt.Sprintf("priority: high, count: %d, resources: {gpus: 1}", c.gpus))
	c.tick()
	for _, service := range c.State().OwnedServices(c.State().Job(trainer)) {
		for _, engine := range c.readyEngines(service) {
			c.Logf("stop-replica %s", engine.job().Id)
			c.commitText(`stop_job {job_id: %q}`, engine.job().Id)
		}
	}
	c.runUntilRest()
}

// tickUntil runs the cluster until done returns true, or for at most two minutes.
func (c *cluster) tickUntil(done func() bool) {
	end := c.Now() + 2*time.Minute
	for !done() && c.Now() < end {
		c.tick()
	}
}

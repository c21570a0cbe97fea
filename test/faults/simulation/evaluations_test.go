//go:build !race

package simulation

import (
	"slices"

	pb "llmos/proto/llmos/v1"
)

// checkRejectedEvaluationKeepsCheckpoint removes the secret that a trainer's evaluation needs. The
// servers must then reject each evaluation, and still store each checkpoint. The random load rarely
// removes a secret between a submission and a save.
func (c *cluster) checkRejectedEvaluationKeepsCheckpoint() {
	const run = "resources: {gpus: 1}, checkpoint: {path: out, each: {command: x, secrets: {T: results}, resources: {gpus: 1}}}"
	for service := range c.State().Services() {
		c.commitText(`stop_job {job_id: %q}`, service.Id)
	}
	c.promises.progressedAt = c.Now()
	c.commitText(`change_secrets {set {queue: "team", name: "results", version: 1, sealed: "x"}}`)
	trainer := c.users.submit("ada", "train", run)
	c.commitText(`change_secrets {remove_queue: "team", remove_name: "results"}`)
	c.tickUntil(func() bool { return c.State().Job(trainer).GetSavedStep() > 0 })

	isRejection := func(e *pb.Event) bool { return e.Kind == "checkpoint.not_evaluated" }
	if c.State().Job(trainer).GetSavedStep() > 0 && !slices.ContainsFunc(c.State().JobEvents(trainer), isRejection) {
		c.Failf("%s has a checkpoint, but no event says that its evaluation was rejected", trainer)
	}
	c.runUntilRest()
}

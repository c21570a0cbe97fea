package schedulerinput

import "llmos/server/scheduler"

// labelNoCheckpointTrees marks nodes whose agents cannot restore a whole checkpoint directory.
// Operator-defined labels cannot have this key.
const labelNoCheckpointTrees = "restores only single checkpoints"

// RequireCheckpointTrees returns job with the constraint that its nodes can restore a whole checkpoint
// directory.
func RequireCheckpointTrees(job scheduler.Job) scheduler.Job {
	all := []scheduler.NodeExpr{{Not: &scheduler.NodeExpr{Match: &scheduler.LabelMatch{Key: labelNoCheckpointTrees}},
		Description: "the agent is new enough to restore the job's checkpoint", Remedy: "ask a cluster operator to upgrade the agents"}}
	if job.Where != nil {
		all = append(all, *job.Where)
	}
	job.Where = &scheduler.NodeExpr{All: all}
	return job
}

//go:build !race

package simulation

import (
	"fmt"
	"slices"
	"strings"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
)

// This file checks that every update ends as rolled out, rolled back or reported as blocked.

// updatedService is the name of a service without weights whose shape changes.
const updatedService = "chat"

// updateService deploys updatedService with a random shape. Its replicas request much of a node's
// memory and no GPU, so they fill the cluster without blocking the trainers.
func (u *users) updateService() {
	w := u.c.World
	u.submit("ada", updatedService, fmt.Sprintf("name: %s, env: {V: v%d}, resources: {cpu: 10m, memory: %dGi}, count: %d, service: {replicas: %s%s}",
		updatedService, w.Rand.Int(), Pick(w, 22, 44), Pick(w, 1, 1, 1, 3), Pick(w, "0..1", "1", "3", "4", "7"),
		Pick(w, "", ", port: api, drain: 10s", ", rollout: {surge: 2, progress: 1h, keep: true}")))
}

// findUnfinishedUpdate returns what must still happen in the update of a service, or "".
func (c *cluster) findUnfinishedUpdate(service *pb.Job) string {
	status := service.Serving
	replicas := slices.Collect(c.State().Replicas(service.Id))
	isOld := func(r *pb.Job) bool { return r.Replica.Revision != status.Revision }
	if status.Rollout == pb.RolloutState_ROLLOUT_STATE_DONE && !slices.ContainsFunc(replicas, isOld) {
		return ""
	}
	x := c.Leader.Explain(service.Id)
	if !strings.Contains(x.GetReason(), " is pending: ") || x.GetRemedy() == "" {
		return fmt.Sprintf("the update of %s has not ended and is not reported as blocked: %s", service.Id, x.GetReason())
	}
	if c.hasNodesForUpdate(service, replicas) {
		return fmt.Sprintf("the update of %s is blocked, although it could proceed: %s", service.Id, x.GetReason())
	}
	return ""
}

// hasNodesForUpdate reports whether each task of a new replica could have its own node, while the
// placed new replicas or one ready old replica remain. It does not use the scheduler.
func (c *cluster) hasNodesForUpdate(service *pb.Job, replicas []*pb.Job) bool {
	nodes := 0
	for _, n := range c.nodes {
		if n.poolHost == "" && c.State().Node(n.id).GetState() == pb.NodeState_NODE_STATE_READY {
			nodes++
		}
	}
	var newTasks, oldTasks int
	for _, r := range replicas {
		tasks := int(state.WorldSize(r.Spec))
		switch {
		case r.State == pb.JobState_JOB_STATE_PENDING:
		case r.Replica.Revision == service.Serving.Revision:
			newTasks += tasks
		case r.Replica.Ready:
			oldTasks = max(oldTasks, tasks)
		}
	}
	if newTasks > 0 {
		oldTasks = 0
	}
	return nodes-newTasks-oldTasks >= int(state.WorldSize(service.Spec))
}

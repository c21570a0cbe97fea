//go:build !race

package simulation

import (
	"fmt"
	"slices"
	"time"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
)

// This file checks that every update ends as rolled out, rolled back or reported as blocked, and
// that no update loses ready replicas without the user's consent.

const (
	// updatedService is the name of a service without weights whose shape changes.
	updatedService = "chat"
	// servingQueue has only updatedService.
	servingQueue = "serving"
	// replacementTimeout bounds the time from the retirement of a replica to its replacement.
	replacementTimeout = 3 * time.Minute
)

// updateService deploys updatedService with a random shape. Its replicas request much of a node's
// memory and no GPU, so they fill the cluster without blocking the trainers. The command bypasses
// the API's forecast, as if the capacity had changed right after the submission.
func (u *users) updateService() {
	w := u.c.World
	fields := fmt.Sprintf("name: %s, env: {V: v%d}, resources: {cpu: 10m, memory: %dGi}, count: %d, service: {replicas: %s%s}",
		updatedService, w.Rand.Int(), Pick(w, 22, 44), Pick(w, 1, 1, 1, 3), Pick(w, "0..1", "1", "3", "4", "7"),
		Pick(w, "", ", port: api, drain: 10s", ", rollout: {surge: 2, progress: 1h, keep: true}"))
	submit := &pb.SubmitJob{User: "ada", Spec: u.parseJob(servingQueue, updatedService, fields), Update: true, AllowFewerReplicas: w.OneIn(3)}
	u.commitSubmission(submit, fields)
}

// limitServing sets a quota that is often below the service's use.
func (u *users) limitServing() {
	u.c.setServingQuota(Pick(u.c.World, "50Gi", "90Gi", "140Gi", "any"))
}

func (c *cluster) setServingQuota(memory string) {
	c.applyQueues(fmt.Sprintf("{name: %s, quota: {memory: {nominal: 0, borrow: %s}}}", servingQueue, memory))
}

// planPlainDrain drains a node for some minutes, and lets its tasks run.
func (c *cluster) planPlainDrain() {
	n := Pick(c.World, c.nodes...)
	if c.operator.drains[n.id] != nil {
		return
	}
	c.planDrain(n)
	if plan := c.operator.drains[n.id]; plan != nil {
		c.Logf("plain-drain %s", n.id)
		plan.plainUntil = c.Now() + Pick(c.World, time.Minute, 4*time.Minute)
		c.commitText(`drain_node {node_id: %q, drain {reason: "repair"}}`, n.id)
	}
}

// updateLosses checks that updatedService regains the ready replicas that an update retires. A
// loss of capacity after the retirement ends that promise.
type updateLosses struct {
	accepted  map[string]bool // by the value of V, which identifies a submission
	promised  int             // number of ready replicas to regain; 0 if none
	deadline  time.Duration
	calmAfter time.Duration
}

func (l *updateLosses) checkEntry(c *cluster, before *state.State, commands []*pb.Command) {
	retires := false
	service := c.State().UnfinishedJobByName(servingQueue, updatedService)
	for _, command := range commands {
		if submit := command.GetSubmitJob(); submit.GetAllowFewerReplicas() {
			l.accepted[submit.Spec.Roles[0].Env["V"]] = true
		}
		if changesCapacity(before, command, service.GetId()) {
			l.calmAfter = c.Now() + planLatency
		}
		change := command.GetChangeReplicas()
		retires = retires || len(change.GetRetire()) > 0 && change.JobId == service.GetId()
	}
	if service == nil || service.StopRequested || c.Now() < max(l.calmAfter, c.promises.moves.calmAfter) {
		l.promised = 0
		return
	}
	isDone := service.Serving.Rollout == pb.RolloutState_ROLLOUT_STATE_DONE
	if retires && !isDone && !l.accepted[service.Spec.Roles[0].Env["V"]] {
		l.promised = max(l.promised, countServing(before, service))
		l.deadline = c.Now() + replacementTimeout
	}
	if l.promised == 0 {
		return
	}
	l.promised = min(l.promised, int(service.Serving.Replicas))
	switch ready := countServing(c.State(), service); {
	case ready >= l.promised:
		l.promised = 0
	case isDone && countPlaced(c.State(), service) < l.promised || c.Now() > l.deadline:
		c.Failf("an update left service %s with %d instead of %d ready replicas, and the user did not accept that\n%s", service.Id, ready, l.promised, c.DescribeJobs())
	}
}

// changesCapacity reports whether a command can change what a service needs or may use.
func changesCapacity(st *state.State, command *pb.Command, serviceID string) bool {
	switch op := command.Op.(type) {
	case *pb.Command_DrainNode, *pb.Command_RemoveNode, *pb.Command_SetNodeState, *pb.Command_ChangePool:
		return true
	case *pb.Command_SetQueues:
		return op.SetQueues.Queues[0].Name == servingQueue
	case *pb.Command_SubmitJob:
		return op.SubmitJob.Spec.Queue == servingQueue
	}
	for _, gang := range command.GetApplyPlan().GetGangs() { // only such a job competes for a replica's memory
		spec := st.Job(gang.JobId).GetSpec()
		if spec.GetPlacement().GetWholeNode() && spec.Priority > st.Job(serviceID).GetSpec().GetPriority() {
			return true
		}
	}
	evictsReplica := func(e *pb.Eviction) bool { return st.Job(e.JobId).GetParent() == serviceID }
	return slices.ContainsFunc(command.GetApplyPlan().GetEvictions(), evictsReplica)
}

// countPlaced counts the replicas that are ready or starting.
func countPlaced(st *state.State, service *pb.Job) (count int) {
	for r := range st.Replicas(service.Id) {
		if state.IsActiveReplica(r) && r.State == pb.JobState_JOB_STATE_RUNNING {
			count++
		}
	}
	return count
}

func countServing(st *state.State, service *pb.Job) (count int) {
	for r := range st.Replicas(service.Id) {
		if isServing(r) {
			count++
		}
	}
	return count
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
	if x.GetBlocker().GetKind() != pb.BlockerKind_BLOCKER_KIND_PENDING_REPLICA || x.GetRemedy() == "" {
		return fmt.Sprintf("the update of %s has not ended and is not reported as blocked: %s", service.Id, x.GetReason())
	}
	if c.hasNodesForUpdate(service, replicas) {
		return fmt.Sprintf("the update of %s is blocked, although it could proceed: %s", service.Id, x.GetReason())
	}
	return ""
}

// hasNodesForUpdate reports whether each task of a new replica could have its own node, while the
// placed new replicas or one ready old replica remain. Without the user's consent, the same must
// hold for the replacements of all ready replicas. It does not use the scheduler.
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
	needed := min(countServing(c.State(), service), int(service.Serving.Replicas)) * int(state.WorldSize(service.Spec))
	if nodes < needed && !service.Serving.AllowFewerReplicas {
		return false
	}
	if newTasks > 0 {
		oldTasks = 0
	}
	return nodes-newTasks-oldTasks >= int(state.WorldSize(service.Spec))
}

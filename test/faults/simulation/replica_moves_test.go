//go:build !race

package simulation

import (
	"maps"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/removal"
)

// This file checks that a service keeps a ready replica throughout a drain, if the cluster has
// capacity for a replacement.

// faultEffectTime is how long after a fault the servers may still react to that fault.
const faultEffectTime = 30 * time.Second

// replicaMoves watches the services that have a ready replica on a drained node.
type replicaMoves struct {
	c         *cluster
	watched   map[string]*pb.Job // each service at the start of the drain, by ID
	calmAfter time.Duration
}

// excuse ends the promise for the current drains, because a fault has occurred.
func (m *replicaMoves) excuse() {
	clear(m.watched)
	m.calmAfter = m.c.Now() + faultEffectTime
}

func (m *replicaMoves) checkEntry(before *state.State, commands []*pb.Command) {
	c := m.c
	st := c.State()
	if len(c.faults.active.faults) > 0 || st.Cluster().Paused {
		m.excuse()
	}
	if c.Now() < m.calmAfter {
		return
	}
	for _, command := range commands {
		if command.GetCreateReservation() != nil { // a reservation stops replicas without moving them
			m.excuse()
		}
		for _, report := range command.GetReportTasks().GetReports() { // the report of a crash can be late
			if report.State == pb.TaskState_TASK_STATE_FAILED {
				delete(m.watched, before.Job(before.Task(report.TaskId).GetJobId()).GetParent())
			}
		}
		for _, eviction := range command.GetApplyPlan().GetEvictions() {
			if eviction.Kind != pb.EvictionKind_EVICTION_KIND_DRAIN {
				delete(m.watched, before.Job(eviction.JobId).GetParent())
			}
		}
	}
	for _, id := range slices.Sorted(maps.Keys(m.watched)) {
		m.checkService(m.watched[id])
	}
	for service := range st.Services() {
		if state.RunOwnerID(service) == "" && countDrainedReplicas(before, service) == 0 && countDrainedReplicas(st, service) > 0 && m.canMove(service) {
			m.watched[service.Id] = service
		}
	}
}

func (m *replicaMoves) checkService(old *pb.Job) {
	c := m.c
	st := c.State()
	service := st.Job(old.Id)
	switch {
	case service == nil || wasChanged(old, service):
		delete(m.watched, old.Id)
	case !slices.ContainsFunc(slices.Collect(st.Replicas(old.Id)), isServing):
		c.Failf("a drain left service %s without a ready replica, although a replacement had capacity\n%s", old.Id, c.DescribeJobs())
	case countDrainedReplicas(st, service) == 0:
		c.Logf("replica-moved %s", old.Id)
		delete(m.watched, old.Id)
	case !m.canMove(service):
		delete(m.watched, old.Id)
	}
}

// wasChanged reports whether a service has another reason than a drain to stop its replicas.
func wasChanged(old, service *pb.Job) bool {
	return service.StopRequested || service.Serving.Revision != old.Serving.Revision || service.Serving.Replicas != old.Serving.Replicas ||
		!proto.Equal(service.Serving.Weights, old.Serving.Weights)
}

func isServing(replica *pb.Job) bool { return replica.Replica.Ready && state.IsActiveReplica(replica) }

// countDrainedReplicas counts the ready replicas that a planned drain or a pool's release will stop.
func countDrainedReplicas(st *state.State, service *pb.Job) (count int) {
	isDrained := func(t *pb.Task) bool {
		drain := st.Node(t.NodeId).GetDrain()
		return drain.GetStopAtMs() > 0 || drain.GetForPool()
	}
	for r := range st.Replicas(service.Id) {
		if isServing(r) && slices.ContainsFunc(slices.Collect(st.JobTasks(r.Id, r.Epoch)), isDrained) {
			count++
		}
	}
	return count
}

// canMove reports whether a service is stable, and each task of a replacement could have its own
// node. It does not use the scheduler.
func (m *replicaMoves) canMove(service *pb.Job) bool {
	c := m.c
	st := c.State()
	if service.StopRequested || service.Serving.Replicas == 0 || service.Serving.Rollout != pb.RolloutState_ROLLOUT_STATE_DONE {
		return false
	}
	if hasVolumes(service) { // the old replica must stop first
		return false
	}
	if weights := service.Serving.Weights; weights != nil && (weights.Next != nil || c.isGone(weights.Current.GetContent())) {
		return false
	}
	want := service.Spec.Roles[0].Resources
	if !hasQuotaForReplacement(st, service) {
		return false
	}
	isRival := func(j *pb.Job) bool { return j.State == pb.JobState_JOB_STATE_PENDING && j.Parent != service.Id }
	hasRivals := len(c.users.unfinishedJobs(isRival)) > 0
	if hasRivals && want.Gpus > 0 { // the free GPUs may be meant for another job
		return false
	}
	nodes := 0
	if want.Gpus > 0 {
		nodes = c.cloud.countHostsToCome()
	}
	for n := range st.Nodes() {
		if state.IsNodeInService(n) && fitsReplacement(st, n, service) {
			nodes++
		}
	}
	for r := range st.Reservations() { // the scheduler may reserve any node
		nodes -= int(r.Nodes)
	}
	return nodes >= int(state.WorldSize(service.Spec))
}

// hasQuotaForReplacement reports whether a service's memory quota allows one more ready replica.
func hasQuotaForReplacement(st *state.State, service *pb.Job) bool {
	tasks := int64(countServing(st, service)+1) * int64(state.WorldSize(service.Spec))
	for _, limit := range st.Queue(service.Spec.Queue).GetLimits() {
		if limit.Resource == "memory" && limit.Borrow >= 0 {
			return tasks*service.Spec.Roles[0].Resources.MemoryBytes <= limit.Nominal+limit.Borrow
		}
	}
	return true
}

// fitsReplacement reports whether one task of a service fits on n, or is starting there.
func fitsReplacement(st *state.State, n *pb.Node, service *pb.Job) bool {
	cpu := n.CpuMilli
	memory := n.MemoryBytes
	gpus := removal.CountWorkingGPUs(n)
	for task := range st.NodeTasks(n.Id) {
		if job := st.Job(task.JobId); job.GetParent() == service.Id && state.IsActiveReplica(job) && !job.Replica.Ready {
			continue
		}
		held := st.Allocation(task.Id)
		cpu -= held.GetCpuMilli()
		memory -= held.GetMemoryBytes()
		gpus -= len(held.GetDevices())
	}
	want := service.Spec.Roles[0].Resources
	return len(n.Strays) == 0 && cpu >= want.CpuMilli && memory >= want.MemoryBytes && gpus >= int(want.Gpus)
}

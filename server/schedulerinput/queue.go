package schedulerinput

import (
	"llmos/fsm/state"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/server/scheduler"
)

// QueueFromProto converts a queue to a scheduler.Queue.
func QueueFromProto(q *pb.Queue) scheduler.Queue {
	v := scheduler.Queue{Name: q.Name, Parent: q.Parent, Weight: float64(q.Weight), MaxRunning: q.RunningMax,
		MaxUserRunning: q.UserRunningMax, MaxUserShare: q.UserGpuMilliMax}
	for _, l := range q.Limits {
		v.Limits = append(v.Limits, scheduler.QuotaLimit{Resource: l.Resource, Nominal: l.Nominal, Borrow: l.Borrow, Lend: l.Lend})
	}
	return v
}

// checkQuota rejects a job that the quotas would not admit even if no other job were running.
func checkQuota(st *state.State, spec *pb.JobSpec) error {
	bounded := false
	for q := st.Queue(state.JobQueue(spec)); q != nil; q = st.Queue(q.Parent) {
		bounded = bounded || len(q.Limits) > 0 || q.UserGpuMilliMax > 0
	}
	if !bounded {
		return nil
	}
	var queues []scheduler.Queue
	for q := range st.Queues() {
		queues = append(queues, QueueFromProto(q))
	}
	job := JobFromSpec(spec)
	if spec.GetPlacement().GetAnyNodeSize() {
		job = scheduler.RaiseWholeNodeRequests([]scheduler.Job{job}, NodesAtFullCapacity(st))[0]
	}
	if reason := scheduler.CheckQuotaFeasible(job, queues); reason.Text != "" {
		return fault.New(pb.ErrorKind_ERROR_KIND_NO_CAPACITY, "%s", reason.Text).Hint("%s", reason.Remedy).At("queue", 0)
	}
	return nil
}

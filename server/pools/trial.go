package pools

import (
	"cmp"
	"slices"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
	"llmos/server/scheduler"
	"llmos/server/schedulerinput"
)

// This file checks that each new host starts the work for which it was requested. Without the check,
// a pool with a faulty image would request one host after another for the same job.

const (
	// trialGraceMS is how long a new node has to correct a problem in its first report.
	trialGraceMS = 5_000
	// minTrialMS is how long a new node must stay connected, unless its job finishes earlier.
	minTrialMS = 30_000
)

// verdict is the result of a trial so far. The zero value means that the trial continues.
type verdict struct {
	passed  bool
	problem string // completes a sentence that starts with the host's name
}

// trialResults is the outcome of one scan of the hosts that are on trial.
type trialResults struct {
	changes      []*pb.ChangePool
	suspectNodes []string        // IDs of the nodes with a problem that is not recorded yet
	suspectPools map[string]bool // the pools of those nodes
}

// judgeTrials judges the hosts that have joined and are on trial.
func judgeTrials(st *state.State, pending []scheduler.Job, d *demand, nowMS int64) trialResults {
	results := trialResults{suspectPools: map[string]bool{}}
	jobs := make(map[string]*scheduler.Job, len(pending))
	for i := range pending {
		jobs[pending[i].ID] = &pending[i]
	}
	for p := range st.Pools() {
		for h := range st.PoolHosts(p.Spec.Name) {
			n := st.Node(h.NodeId)
			if h.Trial == nil || n == nil {
				continue
			}
			t := trial{st: st, demand: d, spec: p.Spec, work: h.Trial, node: n, pending: jobs[h.Trial.JobId]}
			v := t.judge(nowMS)
			if v.passed {
				results.changes = append(results.changes, &pb.ChangePool{Name: h.Name, Change: &pb.ChangePool_TrialPassed{TrialPassed: true}})
			}
			if v.problem == "" {
				continue
			}
			results.suspectNodes = append(results.suspectNodes, n.Id)
			results.suspectPools[h.Pool] = true
			if nowMS-n.RegisteredMs >= trialGraceMS {
				results.changes = append(results.changes, startFailed(h.Name, v.problem))
			}
		}
	}
	return results
}

// trial is the input for the verdict on one host.
type trial struct {
	st      *state.State
	demand  *demand
	spec    *pb.PoolSpec
	work    *pb.PoolHostTrial
	node    *pb.Node
	pending *scheduler.Job // nil unless the scheduler is trying to place the host's job
}

func (t trial) judge(nowMS int64) verdict {
	n := t.node
	switch {
	case isHeld(n), n.Departure != nil && hasStartedOn(t.st, t.st.Job(t.work.JobId), n):
		return verdict{passed: true}
	case isGone(n, nowMS):
		return verdict{problem: "joined and then became unreachable"}
	case n.State != pb.NodeState_NODE_STATE_READY:
		return verdict{}
	}
	job := t.st.Job(t.work.JobId)
	isJobPending := job.GetState() == pb.JobState_JOB_STATE_PENDING
	isOldEnough := nowMS-n.RegisteredMs >= minTrialMS
	if !isJobPending && hasStartedOn(t.st, job, n) {
		return verdict{passed: isOldEnough || state.IsJobFinished(job.State)}
	}
	if problem := t.findProblem(); problem != "" {
		return verdict{problem: problem}
	}
	isWaiting := isJobPending || t.st.LiveTaskCount(n.Id) > 0
	return verdict{passed: isOldEnough && (!isWaiting || hasRunningTask(t.st, n))}
}

// findProblem returns why a connected node cannot start its work, or "". A node whose job no longer
// needs it must only be fit for the next job.
func (t trial) findProblem() string {
	n := t.node
	if !isUsable(n) {
		return "was unusable: " + cmp.Or(n.HookFailure.GetMessage(), n.Unfit, n.Departure.GetReason(), "the host is shutting down")
	}
	isIdle := t.st.LiveTaskCount(n.Id) == 0
	if isIdle && n.HookFailure != nil && n.HookFailure.Hook != pb.Hook_HOOK_HEALTH_CHECK {
		return "was unusable: " + n.HookFailure.Message
	}
	if t.pending == nil {
		if isIdle && t.st.Job(t.work.JobId).GetState() != pb.JobState_JOB_STATE_PENDING {
			return describeGPUProblem(t.spec, n)
		}
		return ""
	}
	if reason := t.checkFit(); reason != "" {
		return cmp.Or(describeGPUProblem(t.spec, n), "cannot run the job that it was created for: "+reason)
	}
	if isIdle && !t.demand.neededNodes[n.Id] && !isReserved(t.st, n) && t.demand.needsNewHosts(t.pending.ID) {
		return cmp.Or(describeGPUProblem(t.spec, n), "does not satisfy the placement rules of the job that it was created for")
	}
	return ""
}

// checkFit returns why the planned task would not fit on the node even if no other task ran there, or "".
func (t trial) checkFit() string {
	if int(t.work.Role) >= len(t.pending.Roles) {
		return ""
	}
	healthy := state.CopyNode(t.node)
	healthy.Devices = slices.DeleteFunc(slices.Clone(healthy.Devices), func(d *pb.Device) bool { return d.Health != pb.DeviceHealth_DEVICE_HEALTH_OK })
	if healthy.TaskDiskBytes > 0 { // 0 means that disk is not accounted
		healthy.TaskDiskBytes = max(healthy.TaskDiskBytes-healthy.DiskTakenBytes, 1)
	}
	role := scheduler.Role{Count: 1, Task: t.pending.Roles[t.work.Role].Task}
	task := scheduler.Job{Where: t.pending.Where, Roles: []scheduler.Role{role}}
	return scheduler.CheckFeasible(task, []scheduler.Node{schedulerinput.EmptyNode(healthy)}).Text
}

// describeGPUProblem describes a failed GPU or a difference from the pool's shape, or returns "".
func describeGPUProblem(spec *pb.PoolSpec, n *pb.Node) string {
	for _, d := range n.Devices {
		if d.Health == pb.DeviceHealth_DEVICE_HEALTH_FAILED {
			return "has a failed GPU: " + cmp.Or(d.Reason, d.Id)
		}
	}
	return state.PoolShapeMismatch(spec, n)
}

// hasStartedOn reports whether a task of the job's latest attempt has started on n. job may be nil.
func hasStartedOn(st *state.State, job *pb.Job, n *pb.Node) bool {
	for task := range st.JobTasks(job.GetId(), job.GetEpoch()) {
		hasStarted := task.State == pb.TaskState_TASK_STATE_RUNNING || task.State == pb.TaskState_TASK_STATE_SUCCEEDED || task.StartedMs > 0
		if task.NodeId == n.Id && hasStarted {
			return true
		}
	}
	return false
}

func hasRunningTask(st *state.State, n *pb.Node) bool {
	for task := range st.NodeTasks(n.Id) {
		if task.State == pb.TaskState_TASK_STATE_RUNNING {
			return true
		}
	}
	return false
}

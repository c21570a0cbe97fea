package fsm

import (
	"slices"
	"strings"

	"llmos/fsm/state"
	"llmos/fsm/stateversion"
	"llmos/proto/compat"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/rankaddr"
	"llmos/proto/taskconventions"
)

// applyPlan applies the evictions, claims and gang placements of a scheduling plan, in that order.
// Each item is atomic and sees the effects of the preceding items. A rejected eviction or placement
// reports its own fault. A rejected claim reports no fault, because the job no longer needs the
// claim.
func (a *applier) applyPlan(c *pb.ApplyPlan, r *pb.Result) *pb.Fault {
	if len(c.Gangs) > maxGangs {
		return limitError("split the request into smaller batches", "the plan has %d gangs; the limit is %d", len(c.Gangs), maxGangs)
	}
	if len(c.Evictions) > maxGangs || len(c.Claims) > maxGangs {
		return limitError("split the request into smaller batches", "the plan has %d evictions and %d capacity claims; the limit is %d of each", len(c.Evictions), len(c.Claims), maxGangs)
	}
	for _, e := range c.Evictions {
		before := a.txn.Savepoint()
		f := a.evictAttempt(e)
		if f != nil {
			a.txn.Rollback(before)
		} else {
			f = &pb.Fault{}
		}
		r.Evictions = append(r.Evictions, f)
	}
	for _, claim := range c.Claims {
		before := a.txn.Savepoint()
		if f := a.setClaim(claim); f != nil {
			a.txn.Rollback(before)
		}
	}
	r.Gangs = make([]*pb.GangResult, len(c.Gangs))
	for i, g := range c.Gangs {
		before := a.txn.Savepoint()
		f := a.placeRun(g)
		if f != nil {
			a.txn.Rollback(before)
		}
		r.Gangs[i] = &pb.GangResult{JobId: g.GetJobId(), Fault: f}
	}
	return nil
}

// placeGang creates the next attempt of a pending job and allocates resources to its tasks.
func (a *applier) placeGang(g *pb.GangPlacement) *pb.Fault {
	job := a.txn.Job(g.GetJobId())
	if job == nil {
		return state.NewFault(pb.ErrorKind_ERROR_KIND_NOT_FOUND, "retry scheduling", "there is no job %q", truncateText(g.GetJobId()))
	}
	if next := compat.ClusterGeneration(a.txn.Cluster()).NextNumberAfter(job.Epoch); g.Epoch != next {
		return state.NewFault(pb.ErrorKind_ERROR_KIND_STALE_EPOCH, "retry scheduling",
			"the placement is for attempt %d of job %s, but the next attempt is %d", g.Epoch, job.Id, next)
	}
	if job.State != pb.JobState_JOB_STATE_PENDING {
		return state.NewFault(pb.ErrorKind_ERROR_KIND_CONFLICT, "retry scheduling", "job %s is not waiting to be scheduled: its state is %s",
			job.Id, state.EnumText(job.State))
	}
	if state.IsParentJob(job) {
		return state.NewFault(pb.ErrorKind_ERROR_KIND_CONFLICT, "place the child jobs instead", "job %s is a job array, cron job or service and has no tasks of its own", job.Id)
	}
	if len(job.BlockedBy) > 0 {
		return state.NewFault(pb.ErrorKind_ERROR_KIND_CONFLICT, "retry scheduling", "job %s is waiting for job %s to finish", job.Id, job.BlockedBy[0])
	}
	if why := state.ExplainHold(a.txn, job); why != nil {
		return conflictError("retry scheduling", "job %s cannot start: %s", job.Id, why.Reason)
	}
	counts, f := resolveRoleCounts(job, g.Counts)
	if f != nil {
		return f
	}
	world := sumCounts(counts)
	if len(g.Tasks) != world {
		return state.NewFault(pb.ErrorKind_ERROR_KIND_INVALID, "", "job %s has %d tasks, but the placement has %d", job.Id, world, len(g.Tasks))
	}
	attempt := &pb.Attempt{JobId: job.Id, Epoch: g.Epoch, State: pb.AttemptState_ATTEMPT_STATE_LIVE, PlacedMs: a.txn.TimeMS(),
		WorldSize: int32(world), RendezvousHost: rankaddr.Host(a.txn.Node(g.Tasks[0].GetNodeId())), Counts: counts}
	attempt.CheckpointTrees = a.recordsTrees(job, g.Tasks)
	var stored *pb.StoredVersion
	if attempt.Resume, stored, f = a.chooseResumePoint(job); f != nil {
		return f
	}
	attempt.KeeperRanks = a.chooseKeeperRanks(job, attempt, stored, g.Tasks)
	job = a.withRerunInputs(job)
	if f := a.checkInputsReachable(job); f != nil {
		return f
	}
	if world > 1 && len(g.Tasks[0].GetPorts()) > 0 {
		attempt.RendezvousPort = g.Tasks[0].Ports[0]
	}
	if f := a.txn.PutAttempt(attempt); f != nil {
		return f
	}
	if f := a.placeTasks(job, g, counts, world); f != nil {
		return f
	}
	if f := a.leaseVolumes(job, g); f != nil {
		return f
	}
	next := state.CopyJob(job)
	next.State, next.Epoch, next.Reason, next.Claim = pb.JobState_JOB_STATE_RUNNING, g.Epoch, "placed", nil
	if a.takesAnyNodeSize(job) {
		next.Allocated = a.sumAllocations(job.Id, g.Epoch, world)
	}
	if f := a.assignStartWeights(next); f != nil {
		return f
	}
	if job.Store != nil {
		next.Store = &pb.JobStoreStatus{Newest: job.Store.Newest, Resume: stored, Error: job.Store.Error}
	}
	if job.Epoch > 0 && g.Epoch > job.Epoch+1 && a.txn.Supports(stateversion.AttemptNumbers) {
		next.EarlierEpochs = append(slices.Clip(job.EarlierEpochs), job.Epoch)
	}
	if f := a.txn.PutJob(next); f != nil {
		return f
	}
	why := ""
	if g.Reason != "" {
		why = ": " + g.Reason
	}
	a.addEvent("job.placed", job.Id, "", "", "attempt %d was placed %s%s", a.attemptNumber(next, g.Epoch), a.formatGangNodes(g), truncateText(why))
	a.addRepairedEvent(job, g, a.attemptNumber(next, g.Epoch))
	return nil
}

func sumCounts(counts []int32) (n int) {
	for _, c := range counts {
		n += int(c)
	}
	return n
}

func (a *applier) placeTasks(job *pb.Job, g *pb.GangPlacement, counts []int32, world int) *pb.Fault {
	local := make(map[string]int32)
	keepers := make(map[string][]string) // log keepers by node ID
	rank, queue := int32(0), state.JobQueue(job.Spec)
	for r, role := range job.Spec.Roles {
		for i := range counts[r] {
			p := g.Tasks[rank]
			nodeID := p.GetNodeId()
			if local[nodeID] == 0 {
				if f := a.checkNodeSchedulable(nodeID, job); f != nil {
					return f
				}
				keepers[nodeID] = a.chooseLogReplicas(nodeID, queue, nil)
			}
			task := &pb.Task{Id: state.TaskID(job.Id, g.Epoch, rank), JobId: job.Id, Epoch: g.Epoch, Role: role.Name, Index: i,
				Rank: rank, NodeId: nodeID, Desired: pb.TaskDesired_TASK_DESIRED_RUN,
				State: pb.TaskState_TASK_STATE_ASSIGNED, AssignedMs: a.txn.TimeMS(), LocalRank: local[nodeID],
				LogKeepers: keepers[nodeID]}
			if role.User == "" && a.txn.Supports(stateversion.TaskDefaultUser) {
				task.DefaultUser = a.txn.Node(nodeID).GetTaskUser()
			}
			allocation, f := a.buildAllocation(job, task, role, p, rank == 0 && world > 1)
			if f != nil {
				return f
			}
			if f := a.txn.PutTask(task); f != nil {
				return f
			}
			if f := a.txn.Allocate(task, allocation); f != nil {
				return f
			}
			local[nodeID]++
			rank++
		}
	}
	return nil
}

// checkNodeSchedulable returns an error if an operator has drained the node, its agent reports the
// node as unfit, or the node is limited to other queues.
func (a *applier) checkNodeSchedulable(nodeID string, job *pb.Job) *pb.Fault {
	n := a.txn.Node(nodeID)
	queue := state.JobQueue(job.Spec)
	switch {
	case !state.NodeAllowsQueue(n, queue):
		return state.NewFault(pb.ErrorKind_ERROR_KIND_NO_CAPACITY, "retry scheduling with the latest cluster state", "the join token of node %s does not allow queue %s", nodeID, queue)
	case n.GetDrain() != nil:
		return state.NewFault(pb.ErrorKind_ERROR_KIND_NO_CAPACITY, "retry scheduling with the latest cluster state", "node %s is drained", nodeID)
	case n.GetUnfit() != "" && !a.canFreeDiskSpace(job, n):
		return state.NewFault(pb.ErrorKind_ERROR_KIND_NO_CAPACITY, "retry scheduling with the latest cluster state", "node %s is unschedulable: %s", nodeID, n.Unfit)
	}
	return nil
}

// canFreeDiskSpace reports whether the only problem of n is a full disk, and job mounts a volume on that disk.
func (a *applier) canFreeDiskSpace(job *pb.Job, n *pb.Node) bool {
	isOnNode := func(m *pb.VolumeMount) bool { return a.txn.Volume(m.Id).GetNodeId() == n.Id }
	return n.OnlyDiskFull && slices.ContainsFunc(state.VolumeMounts(job.Spec), isOnNode)
}

// buildAllocation returns the allocation for a task, given its role and placement. Txn.Allocate
// later checks that the resources are free.
func (a *applier) buildAllocation(job *pb.Job, task *pb.Task, role *pb.RoleSpec, p *pb.TaskPlacement, rendezvous bool) (*pb.Allocation, *pb.Fault) {
	account := a.txn.Account(p.GetNodeId())
	if account == nil {
		return nil, state.NewFault(pb.ErrorKind_ERROR_KIND_NOT_FOUND, "retry scheduling", "there is no node %q", truncateText(p.GetNodeId()))
	}
	want := role.Resources
	if a.takesAnyNodeSize(job) {
		want = raiseToWholeNode(want, account, p)
	}
	ports := len(role.Ports)
	if rendezvous {
		ports++
	}
	if len(p.Ports) != ports {
		return nil, state.NewFault(pb.ErrorKind_ERROR_KIND_INVALID, "", "task %s needs %d ports, but the placement has %d", task.Id, ports, len(p.Ports))
	}
	if len(p.Devices) != int(want.GetGpus()) {
		return nil, state.NewFault(pb.ErrorKind_ERROR_KIND_INVALID, "", "task %s needs %d devices, but the placement has %d", task.Id,
			want.GetGpus(), len(p.Devices))
	}
	if role.Image != "" && state.RunsNoImages(a.txn.Node(task.NodeId)) {
		return nil, state.NewFault(pb.ErrorKind_ERROR_KIND_NO_CAPACITY, "retry scheduling with the latest cluster state", "node %s has no container runtime to run image %s", task.NodeId, truncateText(role.Image))
	}
	out := &pb.Allocation{TaskId: task.Id, JobId: task.JobId, Epoch: task.Epoch, NodeId: task.NodeId,
		CpuMilli: want.GetCpuMilli(), MemoryBytes: want.GetMemoryBytes(), Ports: p.Ports, HoldsRendezvous: rendezvous,
		GrantedMs: a.txn.TimeMS()}
	if account.DiskCapacity > 0 {
		out.DiskBytes = want.GetDiskBytes()
		if a.txn.Supports(stateversion.OutputDisk) {
			out.DiskBytes = state.TaskDiskBytes(role)
		}
	}
	for _, d := range p.Devices {
		grant, f := buildDeviceGrant(task, account, want, d, truncateText(d.GetDeviceId()), a.txn.StateVersion())
		if f != nil {
			return nil, f
		}
		if f := a.checkMIGProfile(task, want, d.DeviceId); f != nil {
			return nil, f
		}
		out.Devices = append(out.Devices, grant)
	}
	if want.GetGpuMemoryBytes() > 0 && !a.takesAnyNodeSize(job) && slices.ContainsFunc(a.txn.Node(task.NodeId).GetDevices(), (*pb.Device).GetUnifiedMemory) {
		out.MemoryBytes = taskconventions.UnifiedMemory(out.MemoryBytes, want.GpuMemoryBytes, want.Gpus)
	}
	if a.txn.Supports(stateversion.GPUCharging) {
		out.GpusBlockedMilli = taskconventions.BlockedGPUMilli(nodeCapacity(account), out.CpuMilli, out.MemoryBytes, len(out.Devices))
	}
	return out, nil
}

// checkMIGProfile returns an error if the assigned device does not have the MIG profile that the
// role requests.
func (a *applier) checkMIGProfile(task *pb.Task, want *pb.Resources, deviceID string) *pb.Fault {
	if want.GetMigProfile() == "" {
		return nil
	}
	for _, d := range a.txn.Node(task.NodeId).GetDevices() {
		if d.Id == deviceID && d.MigProfile == want.MigProfile {
			return nil
		}
	}
	return state.NewFault(pb.ErrorKind_ERROR_KIND_INVALID, "", "task %s requests a MIG slice with profile %s, but device %s does not have that profile", task.Id, want.MigProfile, truncateText(deviceID))
}

func (a *applier) formatGangNodes(g *pb.GangPlacement) string {
	names := make([]string, 0, maxNamesInMessage)
	last := ""
	for _, p := range g.Tasks {
		if p.GetNodeId() == last {
			continue
		}
		if len(names) == maxNamesInMessage {
			return "on " + strings.Join(names, ", ") + " and others"
		}
		last = p.GetNodeId()
		names = append(names, a.txn.Node(last).GetName())
	}
	return "on " + strings.Join(names, ", ")
}

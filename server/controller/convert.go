package controller

import (
	"cmp"
	"slices"
	"strings"

	"llmos/fsm/state"
	"llmos/proto/compat"
	pb "llmos/proto/llmos/v1"
	"llmos/server/scheduler"
	"llmos/server/schedulerinput"
)

func toSchedulerNode(st *state.State, n *pb.Node, a *pb.NodeAccount) scheduler.Node {
	v := scheduler.Node{ID: n.Id, Name: n.Name, Status: toSchedulerNodeStatus(n.State), Labels: schedulerinput.NodeLabels(n), Drained: n.Drain != nil || n.Unfit != "", Unfit: n.Unfit != "",
		CPU: a.GetCpuCapacity(), CPUFree: a.GetCpuCapacity() - a.GetCpuAllocated(),
		Memory: a.GetMemoryCapacity(), MemFree: a.GetMemoryCapacity() - a.GetMemoryAllocated(),
		MemReserved: n.MemoryKeptBytes, Disk: a.GetDiskCapacity(), DiskFree: a.GetDiskCapacity() - a.GetDiskAllocated() - n.DiskTakenBytes,
		DiskTaken: n.DiskTakenBytes, NoContainerRuntime: state.RunsNoImages(n),
		PortMin: a.GetPortMin(), PortMax: a.GetPortMax(), Ports: portsInUse(n, a), Rented: n.PoolHost != ""}
	v.OnlyDiskFull = n.OnlyDiskFull && n.Drain == nil
	if n.Drain.GetForHook() {
		v.HookFailure = n.Drain.Reason
	}
	places := make(map[string]int, len(n.Devices))
	for i, d := range n.Devices {
		places[d.Id] = i
	}
	index := func(id string) int32 {
		if at, known := places[id]; known {
			return n.Devices[at].Index
		}
		return 0
	}
	accounts := slices.Clone(a.GetDevices())
	slices.SortStableFunc(accounts, func(x, y *pb.DeviceAccount) int {
		return cmp.Or(cmp.Compare(index(x.DeviceId), index(y.DeviceId)), strings.Compare(x.DeviceId, y.DeviceId))
	})
	for _, d := range accounts {
		device := scheduler.Device{NUMA: -1}
		if at, known := places[d.DeviceId]; known {
			device = schedulerinput.DeviceFromProto(n.Devices[at])
		}
		device.ID, device.Model, device.Memory, device.Available = d.DeviceId, d.Model, d.MemoryCapacity, d.Available
		device.MemFree, device.ShareFree = d.MemoryCapacity-d.MemoryAllocated, 1000-d.ShareAllocated
		v.Devices = append(v.Devices, device)
	}
	for t := range st.NodeTasks(n.Id) {
		alloc := st.Allocation(t.Id)
		if alloc == nil {
			continue
		}
		h := scheduler.JobHolding{JobID: t.JobId}
		if alloc.HoldsRendezvous && len(alloc.Ports) > 0 {
			h.RendezvousPort = alloc.Ports[0]
		}
		v.Holdings = append(v.Holdings, h)
	}
	return v
}

// portsInUse returns the sorted ports of a node that are allocated to tasks or used by other
// processes.
func portsInUse(n *pb.Node, a *pb.NodeAccount) []int32 {
	if len(n.PortsTaken) == 0 {
		return a.GetPortsAllocated()
	}
	ports := slices.Concat(n.PortsTaken, a.GetPortsAllocated())
	slices.Sort(ports)
	return slices.Compact(ports)
}

func toSchedulerNodeStatus(s pb.NodeState) scheduler.NodeStatus {
	switch s {
	case pb.NodeState_NODE_STATE_READY:
		return scheduler.NodeReady
	case pb.NodeState_NODE_STATE_SILENT:
		return scheduler.NodeUnreachable
	}
	return scheduler.NodeLost
}

// partOf returns the ID of the trainer or the service for which a job works, or "".
func partOf(j *pb.Job) string {
	if state.IsReplica(j) {
		return cmp.Or(state.RunOwnerID(j), j.Parent)
	}
	return j.Evaluates
}

func toSchedulerJob(st *state.State, j *pb.Job) scheduler.Job {
	v := schedulerinput.JobFromSpec(j.Spec)
	v.Inputs = toSchedulerInputs(st, j.Spec)
	if j.State == pb.JobState_JOB_STATE_PENDING { // the location is as large as the gang, and only a placement reads it
		v.Checkpoint = newestCheckpointLocation(st, j)
	}
	v.ID, v.Submit, v.Ordinal, v.Attempt, v.User = j.Id, j.SubmitIndex, j.SubmitOrdinal, compat.ClusterGeneration(st.Cluster()).NextNumberAfter(j.Epoch), j.User
	v.Group, v.Claim, v.MovedToFrontAt = j.Parent, toSchedulerClaim(j.Claim), j.FirstIndex
	v.PartOf = partOf(j)
	if parent := st.Job(j.Parent); parent != nil {
		v.GroupMax = parent.GetSpec().GetArray().GetParallel()
	}
	if owner := st.Job(state.RunOwnerID(j)); owner != nil { // a run must not wait for a replica behind later jobs
		v.Submit = owner.SubmitIndex
	}
	return v
}

// newestCheckpointLocation returns the size and holders of the step that a job would resume from.
// A rank starts sooner on a node that holds the rank's part.
func newestCheckpointLocation(st *state.State, j *pb.Job) (v scheduler.CheckpointLocation) {
	if j.SavedMs == 0 {
		return v
	}
	steps := st.SavedSteps(j.Id)
	at := slices.IndexFunc(steps, func(s state.SavedStep) bool { return s.Usable && s.IsReachable(st.Node) })
	if at < 0 {
		return v
	}
	holders := map[*pb.Checkpoint][]string{}
	for _, part := range steps[at].Ranks {
		v.Bytes = max(v.Bytes, part.SizeBytes)
		holders[part] = holdersWithWriterFirst(st, part)
	}
	for _, part := range steps[at].PartsByRank() {
		v.Holders = append(v.Holders, holders[part])
	}
	return v
}

// holdersWithWriterFirst returns the holders of a part, starting with the node that saved the part
// if that node is known and still has a copy.
func holdersWithWriterFirst(st *state.State, part *pb.Checkpoint) []string {
	writer := st.Task(state.TaskID(part.JobId, part.Epoch, part.Rank)).GetNodeId()
	at := slices.Index(part.NodeIds, writer)
	if at <= 0 {
		return part.NodeIds
	}
	return slices.Concat([]string{writer}, part.NodeIds[:at], part.NodeIds[at+1:])
}

// avoidedNodeIDs returns the unexpired entries of a job's list of nodes to avoid.
func avoidedNodeIDs(j *pb.Job, nowMS int64) (nodes []string) {
	for _, a := range j.Avoid {
		if a.UntilMs > nowMS {
			nodes = append(nodes, a.NodeId)
		}
	}
	return nodes
}

func toSchedulerClaim(c *pb.Claim) *scheduler.Claim {
	if c == nil {
		return nil
	}
	v := &scheduler.Claim{Kind: scheduler.ClaimKind(c.Kind), UntilMS: c.UntilMs, Counts: c.Counts}
	for _, s := range c.Slots {
		v.Slots = append(v.Slots, scheduler.Slot{NodeID: s.NodeId, CPU: s.CpuMilli, Memory: s.MemoryBytes, Disk: s.DiskBytes, Place: s.Place, Devices: toSchedulerGrants(s.Devices)})
	}
	return v
}

func toSchedulerGrants(grants []*pb.DeviceGrant) []scheduler.DeviceGrant {
	var values []scheduler.DeviceGrant
	for _, g := range grants {
		values = append(values, scheduler.DeviceGrant{DeviceID: g.DeviceId, Share: g.ShareMilli, Memory: g.MemoryBytes})
	}
	return values
}

func blockedDeviceGrant(a *pb.Allocation, account *pb.NodeAccount) (g scheduler.DeviceGrant) {
	for _, d := range account.GetDevices() {
		if a.GpusBlockedMilli > 0 && d.Available {
			g = scheduler.DeviceGrant{Model: d.Model, Share: int32(a.GpusBlockedMilli)}
		}
	}
	return g
}

// withDeviceModels fills in the device model of each grant from the node's account.
func withDeviceModels(grants []scheduler.DeviceGrant, account *pb.NodeAccount) []scheduler.DeviceGrant {
	for i := range grants {
		for _, d := range account.GetDevices() {
			if d.DeviceId == grants[i].DeviceID {
				grants[i].Model = d.Model
			}
		}
	}
	return grants
}

func toSchedulerReservation(r *pb.Reservation) scheduler.Reservation {
	return scheduler.Reservation{Name: r.Name, Maintenance: r.Kind == pb.ReservationKind_RESERVATION_KIND_MAINTENANCE,
		StartMS: r.StartMs, EndMS: r.EndMs, NodeIDs: r.NodeIds, Nodes: r.Nodes, GPUs: r.Gpus, Where: schedulerinput.ExprFromProto(r.Where), Queue: r.Queue}
}

// toSchedulerRunning converts an unfinished attempt and its allocations to the scheduler's
// representation. runningAttemptAt fills in the time-dependent fields.
func toSchedulerRunning(st *state.State, j *pb.Job, a *pb.Attempt) scheduler.RunningAttempt {
	spec := j.GetSpec()
	v := scheduler.RunningAttempt{JobID: j.Id, Name: state.JobName(spec), Queue: state.JobQueue(spec), User: j.User, Group: j.Parent,
		Priority: spec.GetPriority(), Epoch: a.Epoch, Submit: j.SubmitIndex, Ordinal: j.SubmitOrdinal, StartedMS: a.PlacedMs,
		RestartMS: spec.GetRestartMs(), MinRunMS: spec.GetMinRunMs(), Preemptions: j.Preemptions, NoPreempt: spec.GetNoPreempt(),
		Ending: a.State == pb.AttemptState_ATTEMPT_STATE_ENDING || j.StopRequested, Reservation: spec.GetReservation(),
		PartOf: partOf(j), Claim: toSchedulerClaim(j.Claim), Unbounded: state.IsReplica(j) && state.RunOwnerID(j) == ""}
	for t := range st.JobTasks(j.Id, a.Epoch) {
		alloc := st.Allocation(t.Id)
		if alloc == nil {
			continue
		}
		v.Slots = append(v.Slots, scheduler.Slot{NodeID: alloc.NodeId, CPU: alloc.CpuMilli, Memory: alloc.MemoryBytes, Disk: alloc.DiskBytes,
			Ports: int32(len(alloc.Ports)), Blocked: blockedDeviceGrant(alloc, st.Account(alloc.NodeId)), Devices: withDeviceModels(toSchedulerGrants(alloc.Devices), st.Account(alloc.NodeId))})
	}
	if j.GetReplica().GetRetireMs() > 0 {
		v.Group = "" // a retiring replica no longer counts toward its service
	}
	v.Counts = state.AttemptRoleCounts(spec, a)
	if isElasticSpec(spec) || v.Unbounded {
		job := toSchedulerJob(st, j)
		job.Checkpoint = newestCheckpointLocation(st, j)
		job.Avoid = avoidedNodeIDs(j, st.TimeMS())
		v.Job = &job
	}
	for i, r := range spec.GetRoles() {
		if r.CountMin > 0 {
			v.Elastic = append(v.Elastic, scheduler.ElasticRole{Role: i, Min: r.CountMin, Max: r.Count, Count: v.Counts[i]})
		}
	}
	return v
}

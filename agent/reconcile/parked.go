package reconcile

import (
	"fmt"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	pb "llmos/proto/llmos/v1"
)

// This file plans for parked tasks. The servers consider a parked task ended, but its processes
// wait to be reused. The processes block conflicting starts like a running task, except for the
// task that inherits them. They wait until the servers let the agent forget the task, which the
// servers delay while capacity is reserved for the job.

// ParkTimeout is how long a program has to leave its attempt, and separately how long it has to
// join the next attempt.
const ParkTimeout = 30 * time.Second

// tryParkInsteadOfStop requests parking if the servers want the task parked. It reports whether to
// postpone stopping the task while it parks.
func (p *planner) tryParkInsteadOfStop(o ObservedTask) bool {
	id := taskID(o.Assignment)
	if o.Phase != Running || !p.assigned[id].GetPark() {
		return false
	}
	if o.ParkRequestedAt.IsZero() {
		if o.Parkable {
			p.addAction(Action{Kind: RequestPark, TaskID: id})
			p.replanAt(p.now.Add(ParkTimeout))
		}
		return o.Parkable
	}
	due := o.ParkRequestedAt.Add(ParkTimeout)
	if p.now.Before(due) {
		p.replanAt(due)
	}
	return p.now.Before(due)
}

// matchParkedProcesses assigns compatible parked processes to new tasks, preferring processes that
// had the same rank.
func (p *planner) matchParkedProcesses() {
	if !slices.ContainsFunc(p.observed, func(o ObservedTask) bool { return o.Parked }) {
		return
	}
	p.reuseFrom, p.reusedBy = map[string]string{}, map[string]string{}
	for _, sameRank := range []bool{true, false} {
		for _, a := range p.desired.Assignments {
			id := taskID(a)
			if _, known := p.byID[id]; known || p.reuseFrom[id] != "" || a.GetTask().GetDesired() != pb.TaskDesired_TASK_DESIRED_RUN {
				continue
			}
			i := slices.IndexFunc(p.observed, func(o ObservedTask) bool {
				return o.hasReusableProcesses() && p.reusedBy[taskID(o.Assignment)] == "" && isPredecessor(o.Assignment, a) && reuseMismatch(o.Assignment, a) == "" &&
					(!sameRank || o.Assignment.GetTask().GetRank() == a.GetTask().GetRank())
			})
			if i >= 0 {
				p.reuseFrom[id], p.reusedBy[taskID(p.observed[i].Assignment)] = taskID(p.observed[i].Assignment), id
			}
		}
	}
}

// hasReusableProcesses reports whether the task has parked processes that another task may inherit.
func (o ObservedTask) hasReusableProcesses() bool {
	return o.Phase == Ended && o.Parked && !o.NotReusable && !o.Killed && o.StopAt.IsZero()
}

// isPredecessor reports whether old belongs to an earlier attempt of next's job or is a spare for
// that job.
func isPredecessor(old, next *pb.Assignment) bool {
	job := next.GetTask().GetJobId()
	return old.GetSpareOf() != "" && old.GetSpareOf() == job || old.GetTask().GetJobId() == job && old.GetTask().GetEpoch() < next.GetTask().GetEpoch()
}

// reuseMismatch returns what prevents next from reusing the processes of old, or "" if they are
// compatible. It compares the properties that are fixed when a process starts.
func reuseMismatch(old, next *pb.Assignment) string {
	was, is := old.GetAllocation(), next.GetAllocation()
	switch {
	case !next.GetKeep() || !proto.Equal(processSpec(old), processSpec(next)) || old.GetSpareOf() == "" && old.GetLease() != next.GetLease():
		return "command or settings"
	case !slices.EqualFunc(old.GetInputs(), next.GetInputs(), isSameInput):
		return "inputs"
	case !slices.EqualFunc(was.GetDevices(), is.GetDevices(), func(a, b *pb.DeviceGrant) bool { return proto.Equal(a, b) }),
		!slices.Equal(slices.Sorted(slices.Values(old.GetNeighbourDevices())), slices.Sorted(slices.Values(next.GetNeighbourDevices()))):
		return "devices"
	case len(next.GetRole().GetPorts()) > 0:
		// each attempt gets new ports, and a program reads its ports only once
		return "ports"
	}
	return ""
}

// processSpec returns the parts of an assignment that determine how and as which user its processes
// start.
func processSpec(a *pb.Assignment) *pb.Assignment {
	role := proto.CloneOf(a.GetRole())
	if role != nil {
		role.Count, role.CountMin = 0, 0
	}
	spec := &pb.Assignment{Role: role, Framework: a.GetFramework(), Checkpoint: a.GetCheckpoint(), Queue: a.GetQueue(), Standing: a.GetStanding(),
		Network: a.GetNetwork(), Reachable: a.GetReachable()}
	if a.GetPeerHosts() != nil { // the shim of such a task can change the allowed hosts
		spec.Reachable = nil
		spec.PeerHosts = &pb.PeerHosts{}
	}
	return spec
}

func isSameInput(a, b *pb.AssignedInput) bool {
	return a.GetPath() == b.GetPath() && a.GetName() == b.GetName() && a.GetPart() == b.GetPart() && a.GetParts() == b.GetParts() && a.GetLayout() == b.GetLayout()
}

// isReusedBySameJob reports whether a task of a's job inherits the parked processes of o. Their
// resources then belong to that task, which the ledger has already placed without conflict with a.
func (p *planner) isReusedBySameJob(o ObservedTask, a *pb.Assignment) bool {
	successor := p.assigned[p.reusedBy[taskID(o.Assignment)]]
	return successor != nil && successor.GetTask().GetJobId() == a.GetTask().GetJobId()
}

// planKillParked kills parked processes that no task will inherit.
func (p *planner) planKillParked(o ObservedTask) {
	id := taskID(o.Assignment)
	if !o.Parked || o.Killed || p.reusedBy[id] != "" {
		return
	}
	reason, due := "", p.desired.LastServerContact.Add(GangHoldTimeout)
	next := slices.IndexFunc(p.desired.Assignments, func(a *pb.Assignment) bool {
		_, seen := p.byID[taskID(a)]
		// The rank that the spare is to replace may still be on this node.
		return isPredecessor(o.Assignment, a) && !(seen && o.Assignment.GetSpareOf() != "")
	})
	switch {
	case !o.hasReusableProcesses():
		reason = "the processes were told to stop, or their device has failed"
	case next >= 0 && p.awaitsGangList(p.desired.Assignments[next]) && p.now.Before(due):
		p.replanAt(due) // only the complete assignment shows whether the processes can be reused
		return
	case next >= 0:
		reason = fmt.Sprintf("no task of attempt %d on this node uses the same program and devices", p.desired.Assignments[next].GetTask().GetEpoch())
	case p.desired.Forget[id]:
		reason = "the scheduler no longer reserves resources for the processes"
	case !p.now.Before(due):
		reason = fmt.Sprintf("no server has been reachable for %s", GangHoldTimeout)
	default:
		p.replanAt(due)
		return
	}
	p.addAction(Action{Kind: KillParked, TaskID: id, Reason: reason})
}

// awaitsGangList reports whether a task will start once its assignment is complete.
func (p *planner) awaitsGangList(a *pb.Assignment) bool {
	_, known := p.byID[taskID(a)]
	return a.GetGangList() != nil && !known && a.GetTask().GetDesired() == pb.TaskDesired_TASK_DESIRED_RUN
}

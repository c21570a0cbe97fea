package schedulerinput

import (
	"fmt"

	"llmos/fsm/state"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/server/scheduler"
)

// ValidateJob rejects a job that the current nodes and quotas could never run.
func ValidateJob(st *state.State, spec *pb.JobSpec) error {
	if err := checkTasksFit(st, spec); err != nil {
		return err
	}
	if err := checkQuota(st, spec); err != nil {
		return err
	}
	return checkPlacementConstraints(st, spec)
}

// checkTasksFit rejects a job if a single task would not fit on any registered node, even an empty
// node, or on a host of any pool. If no node is registered, nothing is rejected.
//
// A gang that is too large only in total is accepted and stays pending with a reason. More nodes of
// the same kind may join at any time, especially in a new cluster.
func checkTasksFit(st *state.State, spec *pb.JobSpec) error {
	for i, role := range spec.GetRoles() {
		job := singleTaskJob(role)
		if anyNodeFitsTask(st, &job.Roles[0].Task) {
			continue
		}
		// Use the scheduler's check and message, so that admission and placement cannot disagree.
		reason := scheduler.CheckFeasible(job, NodesAtFullCapacity(st))
		if reason.Cause != scheduler.CauseNeverFits && reason.Cause != scheduler.CauseNoModel {
			continue
		}
		return fault.New(pb.ErrorKind_ERROR_KIND_NO_CAPACITY, "%s", prefixTaskSubject(role, reason.Text)).
			Hint("%s", reason.Remedy).At(fmt.Sprintf("roles[%d].resources", i), 0)
	}
	return nil
}

func prefixTaskSubject(role *pb.RoleSpec, text string) string {
	if role.GetCount() > 1 {
		return "each task " + text
	}
	return "the task " + text
}

// singleTaskJob returns a job with one task of the role. The image is omitted, because a container
// runtime can be installed at any time and its absence is no reason to reject a job.
func singleTaskJob(role *pb.RoleSpec) scheduler.Job {
	task := RequestFromRole(role)
	task.Image = false
	return scheduler.Job{Roles: []scheduler.Role{{Name: role.GetName(), Count: 1, Task: task}}}
}

// anyNodeFitsTask is the fast path of checkTasksFit. It reports whether some node clearly fits the
// task. A false result is not conclusive.
func anyNodeFitsTask(st *state.State, t *scheduler.TaskRequest) bool {
	for n := range st.Nodes() {
		if !t.NUMA && nodeFitsTask(n, t) {
			return true
		}
	}
	return false
}

// nodeFitsTask reports whether an empty node clearly fits the task, without regard to NUMA nodes.
func nodeFitsTask(n *pb.Node, t *scheduler.TaskRequest) bool {
	if t.CPU > n.CpuMilli || t.Memory > n.MemoryBytes || n.TaskDiskBytes > 0 && t.Disk > n.TaskDiskBytes || n.PortMax-n.PortMin < t.Ports {
		return false
	}
	matching := int32(0)
	for _, d := range n.Devices {
		if deviceMatchesRequest(t, d) {
			matching++
		}
	}
	return matching >= t.GPUs
}

// deviceMatchesRequest reports whether d is healthy and clearly has the model, profile and memory
// that t requests.
func deviceMatchesRequest(t *scheduler.TaskRequest, d *pb.Device) bool {
	if d.UnifiedMemory && t.GPUMemory > 0 {
		return false // only the scheduler's check adds GPU memory to host memory
	}
	return t.AcceptsModel(d.Model) && t.Profile == deviceProfile(d) && t.GPUMemory <= d.MemoryBytes && d.Health == pb.DeviceHealth_DEVICE_HEALTH_OK
}

// checkPlacementConstraints rejects a job if no registered node both satisfies the placement
// constraints and fits one task. The usual cause is a typo in a label or value. If no node is
// registered, nothing is rejected.
func checkPlacementConstraints(st *state.State, spec *pb.JobSpec) error {
	p := spec.GetPlacement()
	if p.GetWhere() == nil && p.GetWithin() == "" && p.GetSpread() == "" {
		return nil
	}
	nodes := NodesAtFullCapacity(st)
	for _, role := range spec.GetRoles() {
		job := singleTaskJob(role)
		job.Where, job.Within, job.Spread, job.Skew = ExprFromProto(p.GetWhere()), p.GetWithin(), p.GetSpread(), 1
		if reason := scheduler.CheckFeasible(job, nodes); reason.Field != "" {
			return fault.New(pb.ErrorKind_ERROR_KIND_NO_CAPACITY, "%s", reason.Text).Hint("%s", reason.Remedy).At(reason.Field, 0)
		}
	}
	return nil
}

// Package schedulerinput converts job specs, nodes and queues into the scheduler's input types. It also
// validates submitted jobs and turns run-as, mount and network policies into node constraints.
//
// Submission and scheduling use the same conversions, so both interpret a job the same way. The
// results do not include current allocations.
package schedulerinput

import (
	"slices"
	"strings"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/slurm"
	"llmos/server/scheduler"
)

// JobFromSpec converts a job spec to a scheduler.Job. The ID, user and submission order are left
// unset.
func JobFromSpec(spec *pb.JobSpec) scheduler.Job {
	v := scheduler.Job{AntiAffinity: spec.GetService() != nil, Priority: spec.GetPriority(), Queue: state.JobQueue(spec), NoPreempt: spec.GetNoPreempt(),
		DeadlineMS: spec.GetDeadlineMs(), LimitMS: spec.GetTimeLimitMs(), Reservation: spec.GetReservation(), Nice: slurm.Nice(spec)}
	if p := spec.GetPlacement(); p != nil {
		v.Where, v.Within, v.Prefer, v.Spread, v.Near, v.Apart = ExprFromProto(p.Where), p.Within, p.PreferWithin, p.Spread, p.Near, p.Apart
		if v.Spread != "" {
			v.Skew = max(1, p.SpreadSkew)
		}
		v.Where, v.OnePerNode = withWholeNodeRequirement(v.Where, spec), p.OnePerNode
	}
	v.Where = withHostRequirements(v.Where, spec.GetRoles())
	worldSize := int64(0)
	for _, r := range spec.GetRoles() {
		worldSize += int64(r.Count)
		task := RequestFromRole(r)
		task.WholeNode = spec.GetPlacement().GetAnyNodeSize()
		v.Roles = append(v.Roles, scheduler.Role{Name: r.Name, Count: r.Count, Min: r.CountMin, Task: task})
	}
	v.Rendezvous = worldSize > 1
	return v
}

// RequestFromRole returns the resource request of one task of a role.
func RequestFromRole(r *pb.RoleSpec) scheduler.TaskRequest {
	res := r.GetResources()
	profile := res.GetMigProfile()
	if profile == "" && requestsTPU(res) {
		profile = scheduler.ProfileTPU
	}
	return scheduler.TaskRequest{CPU: res.GetCpuMilli(), Memory: res.GetMemoryBytes(), Disk: state.TaskDiskBytes(r), Image: r.GetImage() != "",
		GPUs: res.GetGpus(), Share: res.GetGpuShareMilli(), GPUMemory: res.GetGpuMemoryBytes(), Model: res.GetGpuModel(), Models: res.GetGpuModels(),
		Profile: profile, NUMA: res.GetNuma(), Ports: int32(len(r.GetPorts()))}
}

// requestsTPU reports whether r names at least one model and all named models are TPUs.
func requestsTPU(r *pb.Resources) bool {
	models := r.GetGpuModels()
	if r.GetGpuModel() != "" {
		models = []string{r.GetGpuModel()}
	}
	return len(models) > 0 && !slices.ContainsFunc(models, func(m string) bool { return !strings.HasPrefix(m, "TPU-") })
}

// ExprFromProto converts a node expression. It returns nil if e is nil.
func ExprFromProto(e *pb.Expr) *scheduler.NodeExpr {
	switch {
	case e == nil:
		return nil
	case e.GetAll() != nil:
		return &scheduler.NodeExpr{All: exprsFromProto(e.GetAll().Of)}
	case e.GetAny() != nil:
		return &scheduler.NodeExpr{Any: exprsFromProto(e.GetAny().Of)}
	case e.GetNot() != nil:
		return &scheduler.NodeExpr{Not: ExprFromProto(e.GetNot())}
	}
	return &scheduler.NodeExpr{Match: &scheduler.LabelMatch{Key: e.GetMatch().GetKey(), Values: e.GetMatch().GetValues()}}
}

func exprsFromProto(of []*pb.Expr) []scheduler.NodeExpr {
	values := make([]scheduler.NodeExpr, 0, len(of))
	for _, e := range of {
		values = append(values, *ExprFromProto(e))
	}
	return values
}

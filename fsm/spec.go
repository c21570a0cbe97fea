package fsm

import (
	"fmt"
	"strings"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
)

// checkJobSpec checks the properties that the state machine relies on: names are valid keys, role
// and task counts are bounded, and quantities cannot overflow. Package server/jobspec performs the
// full validation earlier.
func checkJobSpec(s *pb.JobSpec) *pb.Fault {
	if s == nil {
		return invalidFieldError("spec", "the request contains no job spec")
	}
	switch {
	case s.Name != "" && s.GenerateName != "":
		return invalidFieldError("generate_name", "the job cannot have both name and generate_name")
	case s.Name == "" && s.GenerateName == "":
		return invalidFieldError("name", "the job has no name")
	case !isValidName(state.JobName(s)):
		return invalidFieldError("name", "invalid job name %q", truncateText(state.JobName(s)))
	case s.Kind < pb.JobKind_JOB_KIND_UNSPECIFIED || s.Kind > pb.JobKind_JOB_KIND_SERVICE:
		return invalidFieldError("kind", "job kind %d is not supported by this llmos version", s.Kind)
	case s.Queue != "" && !state.IsValidID(s.Queue):
		return invalidFieldError("queue", "invalid queue name %q", truncateText(s.Queue))
	case s.Priority < 0 || s.Priority > maxPriority:
		return invalidFieldError("priority", "invalid priority %d: must be from 0 to %d", s.Priority, maxPriority)
	case s.Retries < 0 || s.Retries > maxRetries:
		return invalidFieldError("retries", "invalid number of retries %d: must be from 0 to %d", s.Retries, maxRetries)
	case !isValidQuantity(s.LostAfterMs) || !isValidQuantity(s.HungAfterMs):
		return invalidFieldError("lost_after", "invalid duration: lost_after is %d ms and hung_after is %d ms", s.LostAfterMs, s.HungAfterMs)
	case len(s.Roles) == 0:
		return invalidFieldError("roles", "the job has no roles")
	case len(s.Roles) > maxRoles:
		return invalidFieldError("roles", "the job has %d roles; the limit is %d", len(s.Roles), maxRoles)
	}
	tasks := int64(0)
	seen := make(map[string]bool, len(s.Roles))
	for i, role := range s.Roles {
		if f := checkRole(i, role, seen); f != nil {
			return f
		}
		tasks += int64(role.Count)
	}
	if tasks > maxTasks {
		return invalidFieldError("roles", "the job has %d tasks; the limit is %d", tasks, maxTasks)
	}
	return nil
}

// maxNameBytes is the maximum length of a job or role name. The limit leaves space for the job
// number, epoch and rank in a task ID.
const maxNameBytes = 64

// isValidName reports whether name is a valid job or role name: a valid ID without slashes or dots.
// Dots separate the parts of a task ID.
func isValidName(name string) bool {
	return len(name) <= maxNameBytes && state.IsValidID(name) && !strings.ContainsAny(name, "./")
}

func checkRole(i int, role *pb.RoleSpec, seen map[string]bool) *pb.Fault {
	path := fmt.Sprintf("roles[%d]", i)
	switch {
	case !isValidName(role.GetName()):
		return invalidFieldError(path+".name", "invalid role name %q", truncateText(role.GetName()))
	case seen[role.Name]:
		return invalidFieldError(path+".name", "duplicate role name %q", role.Name)
	case role.Count < 1 || role.Count > maxTasks:
		return invalidFieldError(path+".count", "invalid task count %d: must be from 1 to %d", role.Count, maxTasks)
	case role.CountMin < 0 || role.CountMin > role.Count:
		return invalidFieldError(path+".count_min", "invalid minimum task count %d: must be from 0 to the task count, %d", role.CountMin, role.Count)
	case len(role.Ports) > maxPorts:
		return invalidFieldError(path+".ports", "the role has %d ports; the limit is %d", len(role.Ports), maxPorts)
	}
	seen[role.Name] = true
	if f := checkInputsAndOutputs(path, role); f != nil {
		return f
	}
	r := role.Resources
	path += ".resources"
	switch {
	case !isValidQuantity(r.GetCpuMilli()):
		return invalidFieldError(path+".cpu", "invalid CPU amount of %d millicores", r.GetCpuMilli())
	case !isValidQuantity(r.GetMemoryBytes()):
		return invalidFieldError(path+".memory", "invalid size of %d bytes", r.GetMemoryBytes())
	case r.GetGpus() < 0 || r.GetGpus() > maxDevices:
		return invalidFieldError(path+".gpus", "invalid number of GPUs %d: must be from 0 to %d", r.GetGpus(), maxDevices)
	case !isValidQuantity(r.GetGpuMemoryBytes()):
		return invalidFieldError(path+".gpu_memory", "invalid size of %d bytes", r.GetGpuMemoryBytes())
	case r.GetGpuShareMilli() < 0 || r.GetGpuShareMilli() >= wholeDeviceMilli:
		return invalidFieldError(path+".gpu_share", "invalid GPU share of %d thousandths: must be from 1 to 999", r.GetGpuShareMilli())
	case len(r.GetMigProfile()) > state.MaxIDBytes || r.GetMigProfile() != "" && r.GetGpuShareMilli() > 0:
		return invalidFieldError(path+".mig_profile", "invalid MIG profile %q: the name is too long, or the task also requests a GPU share", truncateText(r.GetMigProfile()))
	case len(r.GetGpuModels()) > maxGPUModels:
		return invalidFieldError(path+".gpu_models", "the role lists %d GPU models; the limit is %d", len(r.GetGpuModels()), maxGPUModels)
	case r.GetGpuShareMilli() > 0 && r.GetGpus() != 1:
		return invalidFieldError(path+".gpu_share", "a GPU share requires exactly 1 GPU, but the task requests %d", r.GetGpus())
	}
	return nil
}

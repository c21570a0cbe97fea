package fsm

import (
	"slices"
	"strings"

	"llmos/fsm/state"
	"llmos/fsm/stateversion"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/taskconventions"
)

// The functions in this file check a placement against the job's request for task counts and
// devices. They have no side effects.

// resolveRoleCounts returns the number of tasks per role for an attempt. It validates asked against
// each role's range, and uses the spec's counts if asked is empty.
func resolveRoleCounts(job *pb.Job, asked []int32) ([]int32, *pb.Fault) {
	roles := job.Spec.Roles
	if len(asked) != 0 && len(asked) != len(roles) {
		return nil, state.NewFault(pb.ErrorKind_ERROR_KIND_INVALID, "", "job %s has %d roles, but the plan has %d task counts", job.Id, len(roles), len(asked))
	}
	counts := make([]int32, len(roles))
	for i, role := range roles {
		counts[i] = role.Count
		if len(asked) == 0 {
			continue
		}
		lower := role.Count
		if role.CountMin > 0 {
			lower = role.CountMin
		}
		if asked[i] < lower || asked[i] > role.Count {
			return nil, state.NewFault(pb.ErrorKind_ERROR_KIND_INVALID, "", "role %s of job %s allows %d to %d tasks, not %d", role.Name, job.Id, lower,
				role.Count, asked[i])
		}
		counts[i] = asked[i]
	}
	return counts, nil
}

// nodeCapacity returns the total CPU, memory and healthy GPUs that a node currently offers to
// tasks.
func nodeCapacity(account *pb.NodeAccount) taskconventions.NodeCapacity {
	n := taskconventions.NodeCapacity{CPU: account.CpuCapacity, Memory: account.MemoryCapacity}
	for _, d := range account.Devices {
		if d.Available {
			n.GPUs++
		}
	}
	return n
}

// buildDeviceGrant validates an assigned device against the role's request and returns the grant. A
// whole device is granted all its memory. A fractional share is granted the requested memory, or a
// proportional amount by default. Since stateversion.GPUCharging, the share grows to cover the fraction
// of the device that other tasks can no longer use. displayID names the device in errors.
func buildDeviceGrant(task *pb.Task, account *pb.NodeAccount, want *pb.Resources, d *pb.DeviceGrant, displayID string, version uint32) (*pb.DeviceGrant, *pb.Fault) {
	refuse := func(format string, args ...any) (*pb.DeviceGrant, *pb.Fault) {
		return nil, state.NewFault(pb.ErrorKind_ERROR_KIND_INVALID, "", format, args...)
	}
	page := state.DeviceAccount(account, d.GetDeviceId())
	if page == nil {
		return nil, state.NewFault(pb.ErrorKind_ERROR_KIND_NO_CAPACITY, "retry scheduling with the latest cluster state", "node %s has no device %q",
			account.NodeId, displayID)
	}
	matches := func(name string) bool {
		return name == page.Model || version >= stateversion.ModelSizes && taskconventions.GPUModelMatches(name, page.Model)
	}
	if len(want.GpuModels) > 0 && !slices.ContainsFunc(want.GpuModels, matches) {
		return refuse("task %s requests the GPU model %s, but device %s is model %s", task.Id, strings.Join(want.GpuModels, " or "), page.DeviceId, page.Model)
	}
	if want.GpuModel != "" && len(want.GpuModels) == 0 && !matches(want.GpuModel) {
		return refuse("task %s requests the GPU model %s, but device %s is model %s", task.Id, want.GpuModel, page.DeviceId, page.Model)
	}
	share, memory := int32(wholeDeviceMilli), page.MemoryCapacity
	if want.GpuShareMilli > 0 {
		share, memory = want.GpuShareMilli, want.GpuMemoryBytes
		if memory == 0 {
			memory = page.MemoryCapacity / wholeDeviceMilli * int64(share)
		}
	} else if page.MemoryCapacity < want.GpuMemoryBytes {
		return refuse("task %s requests %d bytes of GPU memory, but device %s has %d", task.Id, want.GpuMemoryBytes, page.DeviceId, page.MemoryCapacity)
	}
	part := share
	if want.GpuShareMilli > 0 && version >= stateversion.GPUCharging {
		part = taskconventions.EffectiveGPUShare(share, max(memory, d.MemoryBytes), page.MemoryCapacity)
	}
	if d.ShareMilli != share && d.ShareMilli != part && d.ShareMilli != 0 {
		return refuse("task %s requests %d thousandths of a GPU, but the placement has %d", task.Id, share, d.ShareMilli)
	}
	if d.MemoryBytes != 0 {
		if d.MemoryBytes < memory {
			return refuse("task %s needs %d bytes of memory on device %s, but the placement has %d", task.Id, memory, page.DeviceId, d.MemoryBytes)
		}
		memory = d.MemoryBytes
	}
	return &pb.DeviceGrant{DeviceId: page.DeviceId, ShareMilli: part, MemoryBytes: memory}, nil
}

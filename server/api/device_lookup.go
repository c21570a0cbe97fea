package api

import (
	"strconv"

	"llmos/fsm/state"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
)

// This file resolves the device names that operators type, and checks whether a device is
// allocated. The functions use only the replicated state and never contact an agent.

// resolveDeviceID returns the ID of the device with the given ID or index. The slices of one GPU
// share an index, and such an ambiguous index is an error.
func resolveDeviceID(node *pb.Node, name string) (string, error) {
	index, err := strconv.Atoi(name)
	found := ""
	for _, d := range node.Devices {
		if d.Id == name {
			return d.Id, nil
		}
		if err == nil && int(d.Index) == index {
			if found != "" {
				return "", fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "several devices of node %s have the index %d", node.Name, index).
					Hint("specify the device by its ID; to list the IDs, run: llmos devices %s", node.Name).At("device_id", 0)
			}
			found = d.Id
		}
	}
	if found == "" {
		return "", deviceNotFoundError(node, name)
	}
	return found, nil
}

// resolveGPUUUID returns the UUID of a whole GPU. name is the GPU's UUID, the GPU's index, or the
// UUID of one of the GPU's slices.
func resolveGPUUUID(node *pb.Node, name string) (string, error) {
	index, err := strconv.Atoi(name)
	for _, d := range node.Devices {
		whole := d.Parent
		if whole == "" {
			whole = d.Id
		}
		if d.Id == name || whole == name || err == nil && int(d.Index) == index {
			return whole, nil
		}
	}
	return "", deviceNotFoundError(node, name)
}

func deviceNotFoundError(node *pb.Node, name string) error {
	return fault.New(pb.ErrorKind_ERROR_KIND_NOT_FOUND, "node %s has no device %q", node.Name, name).
		Hint("to list the devices, run: llmos devices %s", node.Name).At("device_id", 0)
}

// checkGPUUnallocated returns an error if the GPU or any of its slices is allocated to a task.
func checkGPUUnallocated(st *state.State, node *pb.Node, gpu string) error {
	parts := map[string]bool{gpu: true}
	for _, d := range node.Devices {
		if d.Parent == gpu {
			parts[d.Id] = true
		}
	}
	for t := range st.NodeTasks(node.Id) {
		for _, g := range st.Allocation(t.Id).GetDevices() {
			if parts[g.DeviceId] {
				return fault.New(pb.ErrorKind_ERROR_KIND_CONFLICT, "task %s is using device %s", t.Id, g.DeviceId).
					Hint("drain the node with llmos drain %s and wait, or run: llmos stop %s", node.Name, t.JobId).At("device_id", 0)
			}
		}
	}
	return nil
}

package fsm

import (
	"crypto/sha256"
	"fmt"
	"net/netip"
	"slices"

	"google.golang.org/protobuf/proto"

	"llmos/fsm/access"
	"llmos/fsm/state"
	"llmos/fsm/stateversion"
	"llmos/proto/limits"
	pb "llmos/proto/llmos/v1"
)

// registerNode creates or updates a node from its agent's report and marks the node as ready. A
// report that matches the stored record writes nothing.
func (a *applier) registerNode(c *pb.RegisterNode) *pb.Fault {
	n := c.GetNode()
	if f := checkNode(n); f != nil {
		return f
	}
	// The report may have been in flight during the revocation.
	if f := access.CheckNodeRevoked(a.txn.AccessPolicy(), n.Id, n.KeySha256); f != nil {
		return f
	}
	enrollment := a.txn.Enrollment(n.Id)
	if f := access.CheckEnrollment(enrollment, n.KeySha256); f != nil {
		return f
	}
	if holder := a.txn.NodeUsingName(n.Name, n.Id); holder != nil {
		f := state.NewFault(pb.ErrorKind_ERROR_KIND_CONFLICT,
			fmt.Sprintf("start the agent with a different --name, or remove the other node: llmos nodes rm %s", holder.Id),
			"the node name %s is already used by node %s", n.Name, holder.Id)
		f.Field = "name"
		return f
	}
	old := a.txn.Node(n.Id)
	if count := a.txn.NodeCount(); old == nil && count >= maxNodes {
		return limitError("remove unused nodes with llmos nodes rm", "the cluster has reached the limit of %d nodes", count)
	}
	next := state.CopyNode(n)
	next.State, next.RegisteredMs, next.StateSinceMs = pb.NodeState_NODE_STATE_READY, a.txn.TimeMS(), a.txn.TimeMS()
	next.Departure = a.departureAtStateVersion(n.Departure)
	next.Drain = a.drainAfterReport(old.GetDrain(), next.Departure) // an agent never sets the drain itself
	next.LastMaintenance = old.GetLastMaintenance()
	if f := a.recordHookFailures(old, n, next); f != nil {
		return f
	}
	next.HasTaskHooks = n.HasTaskHooks && a.txn.Supports(stateversion.JobHookLimit)
	next.OnlyDiskFull = n.OnlyDiskFull && a.txn.Supports(stateversion.FullDiskTasks)
	next.CanReboot = n.CanReboot && a.txn.Supports(stateversion.Hooks)
	next.LocalData = a.localDataAtStateVersion(n.LocalData)
	next.MergedTasks = unconfirmedMerges(old.GetMergedTasks(), n.LocalData.GetMergedIndex())
	a.applyEnrollment(enrollment, next)
	// A leader running the previous release does not strip these fields.
	if !a.txn.Supports(stateversion.Reachability) {
		next.Unreached, next.RanksHost, next.Folders, next.NoSharedFolder, next.PortsTaken, next.Strays = "", "", nil, false, nil, nil
		next.DiskTakenBytes, next.MemoryKeptBytes, next.Unheld, next.Host, next.Folder, next.TaskUser, next.KeysRevision, next.BoundsNetwork = 0, 0, nil, "", "", "", 0, false
	}
	if !a.txn.Supports(stateversion.Tenants) {
		next.IsolatesQueues = false
	}
	if !a.txn.Supports(stateversion.CheckpointTrees) {
		next.CheckpointTrees = false
	}
	if !a.txn.Supports(stateversion.KeeperRanks) {
		next.RestoreSupport = pb.RestoreSupport_RESTORE_SUPPORT_UNSPECIFIED
	}
	if !a.txn.Supports(stateversion.Origins) {
		next.Sandbox = nil
	}
	if !a.txn.Supports(stateversion.RelayedReplicas) {
		next.BehindNat = false
	}
	if !a.txn.Supports(stateversion.NodeAddresses) || len(next.Addresses) > limits.NodeAddresses || slices.ContainsFunc(next.Addresses, isNotIP) {
		next.Addresses = nil
	}
	if next.NetworkGroup = truncateText(next.NetworkGroup); !a.txn.Supports(stateversion.NetworkGroups) {
		next.NetworkGroup = ""
	}
	next.TaskNetwork = a.taskNetworkAtStateVersion(n.TaskNetwork)
	if next.TaskPlatform = truncateText(next.TaskPlatform); !a.txn.Supports(stateversion.UploadedCode) {
		next.TaskPlatform = ""
	}
	if !a.txn.Supports(stateversion.UnifiedMemory) {
		next.Devices = withoutVersion7DeviceFields(next.Devices)
	}
	if !a.txn.Supports(stateversion.NodeKeys) || len(next.KeySha256) != sha256.Size {
		next.KeySha256 = nil
	}
	next.Unfit, next.Unreached = truncateText(next.Unfit), truncateText(next.Unreached)
	if old != nil {
		next.RegisteredMs = old.RegisteredMs
		if old.State == pb.NodeState_NODE_STATE_READY {
			next.StateSinceMs, next.ModifyIndex = old.StateSinceMs, old.ModifyIndex
			if isSameNodeReport(next, old) {
				return nil
			}
		}
	}
	if f := a.txn.PutNode(next); f != nil {
		return f
	}
	a.addNodeEvents(old, a.txn.Node(n.Id))
	a.recordDeletedFiles(old, a.txn.Node(n.Id))
	a.notifyNodeChange(old, a.txn.Node(n.Id))
	if f := a.registerPoolNode(a.txn.Node(n.Id)); f != nil {
		return f
	}
	return a.updateHookDrains(old, a.txn.Node(n.Id))
}

// withoutVersion7DeviceFields returns the devices without the fields that stateversion.UnifiedMemory
// added. It does not modify its argument.
func withoutVersion7DeviceFields(devices []*pb.Device) []*pb.Device {
	devices = slices.Clone(devices)
	for i, d := range devices {
		if d.UnifiedMemory || d.NvlinkDomain != "" {
			devices[i] = proto.CloneOf(d)
			devices[i].UnifiedMemory, devices[i].NvlinkDomain = false, ""
		}
	}
	return devices
}

// isSameNodeReport reports whether a node report equals the stored record, ignoring stored devices
// that are marked as gone.
func isSameNodeReport(next, old *pb.Node) bool {
	was := state.CopyNode(old)
	was.Devices = slices.DeleteFunc(slices.Clone(old.Devices), func(d *pb.Device) bool {
		return d.Health == pb.DeviceHealth_DEVICE_HEALTH_GONE
	})
	return proto.Equal(next, was)
}

func (a *applier) addNodeEvents(old, n *pb.Node) {
	switch {
	case old == nil:
		a.addEvent("node.registered", "", "", n.Id, "node %s joined with %d devices", n.Name, len(n.Devices))
		return
	case old.BootId != n.BootId:
		a.addEvent("node.rebooted", "", "", n.Id, "node %s rebooted", n.Name)
	case old.State != n.State:
		a.addEvent("node.ready", "", "", n.Id, "node %s is reachable again", n.Name)
	case differsOnlyInLocalData(old, n):
	case proto.Equal(old.Departure, n.Departure) && hasSameHookFailures(old, n):
		a.addEvent("node.changed", "", "", n.Id, "node %s reported a change in its capacity, devices or configuration", n.Name)
	}
	a.addDepartureEvent(old, n)
	switch {
	case old.Unfit != n.Unfit && n.Unfit != "":
		a.addEvent("node.unfit", "", "", n.Id, "node %s is unschedulable: %s", n.Name, n.Unfit)
	case old.Unfit != n.Unfit:
		a.addEvent("node.fit", "", "", n.Id, "node %s is schedulable again", n.Name)
	}
	for _, d := range n.Devices {
		i := slices.IndexFunc(old.Devices, func(o *pb.Device) bool { return o.Id == d.Id })
		if i >= 0 && old.Devices[i].Health != d.Health {
			why := ""
			if d.Reason != "" {
				why = ": " + truncateText(d.Reason)
			}
			a.addEvent("device.health", "", "", n.Id, "the health of device %s changed from %s to %s%s", d.Id, state.EnumText(old.Devices[i].Health), state.EnumText(d.Health), why)
		}
	}
}

// checkNode validates a node report.
func checkNode(n *pb.Node) *pb.Fault {
	switch {
	case !state.IsValidID(n.GetId()):
		return invalidFieldError("node.id", "invalid node ID %q", truncateText(n.GetId()))
	case !state.IsValidID(n.Name):
		return invalidFieldError("node.name", "invalid node name %q", truncateText(n.Name))
	case len(n.Addr) > maxTextBytes || len(n.RanksHost) > maxTextBytes:
		return invalidFieldError("node.addr", "the address is %d bytes long; the limit is %d", max(len(n.Addr), len(n.RanksHost)), maxTextBytes)
	case !isValidQuantity(n.CpuMilli):
		return invalidFieldError("node.cpu_milli", "invalid CPU amount of %d millicores", n.CpuMilli)
	case !isValidQuantity(n.MemoryBytes):
		return invalidFieldError("node.memory_bytes", "invalid size of %d bytes", n.MemoryBytes)
	case !isValidQuantity(n.DiskTakenBytes) || !isValidQuantity(n.MemoryKeptBytes):
		return invalidFieldError("node", "invalid node report: %d bytes of used disk space and %d bytes of reserved memory", n.DiskTakenBytes, n.MemoryKeptBytes)
	case !isValidQuantity(n.TaskDiskBytes):
		return invalidFieldError("node.task_disk_bytes", "invalid size of %d bytes", n.TaskDiskBytes)
	case n.PortMin < 0 || n.PortMax > 65535 || n.PortMin > n.PortMax:
		return invalidFieldError("node.port_min", "invalid port range %d to %d", n.PortMin, n.PortMax)
	case len(n.Devices) > maxDevices:
		return invalidFieldError("node.devices", "the node has %d devices; the limit is %d", len(n.Devices), maxDevices)
	case len(n.Labels) > maxLabels:
		return invalidFieldError("node.labels", "the node has %d labels; the limit is %d", len(n.Labels), maxLabels)
	case proto.Size(n) > maxNodeBytes:
		return invalidFieldError("node", "the node record is %d bytes long; the limit is %d", proto.Size(n), maxNodeBytes)
	}
	seen := make(map[string]bool, len(n.Devices))
	for i, d := range n.Devices {
		field := fmt.Sprintf("node.devices[%d]", i)
		switch {
		case !state.IsValidID(d.GetId()):
			return invalidFieldError(field+".id", "invalid device ID %q", truncateText(d.GetId()))
		case seen[d.Id]:
			return invalidFieldError(field+".id", "duplicate device %s", d.Id)
		case !isValidQuantity(d.MemoryBytes):
			return invalidFieldError(field+".memory_bytes", "invalid size of %d bytes", d.MemoryBytes)
		case d.Health < pb.DeviceHealth_DEVICE_HEALTH_OK || d.Health > pb.DeviceHealth_DEVICE_HEALTH_BLOCKED:
			return invalidFieldError(field+".health", "device %s has an invalid health value", d.Id)
		}
		seen[d.Id] = true
	}
	return nil
}

// setNodeState marks a node as ready, unreachable or lost, as observed by the leader.
func (a *applier) setNodeState(c *pb.SetNodeState) *pb.Fault {
	old := a.txn.Node(c.NodeId)
	if old == nil {
		return state.NewFault(pb.ErrorKind_ERROR_KIND_NOT_FOUND, "", "there is no node %q", truncateText(c.NodeId))
	}
	kind, known := nodeStateEventKinds[c.State]
	if !known {
		return invalidFieldError("state", "unknown node state %d", c.State)
	}
	if old.State == c.State {
		return nil
	}
	next := state.CopyNode(old)
	next.State, next.StateSinceMs = c.State, a.txn.TimeMS()
	if f := a.txn.PutNode(next); f != nil {
		return f
	}
	why := ""
	if c.Reason != "" {
		why = ": " + truncateText(c.Reason)
	}
	a.addEvent(kind, "", "", old.Id, "node %s is %s%s", old.Name, a.txn.Text(nodeStateText[c.State]), why)
	a.notifyNodeChange(old, next)
	return nil
}

var nodeStateText = map[pb.NodeState]string{
	pb.NodeState_NODE_STATE_READY:  "ready",
	pb.NodeState_NODE_STATE_SILENT: "unreachable",
	pb.NodeState_NODE_STATE_LOST:   "lost",
}

var nodeStateEventKinds = map[pb.NodeState]string{
	pb.NodeState_NODE_STATE_READY:  "node.ready",
	pb.NodeState_NODE_STATE_SILENT: "node.silent",
	pb.NodeState_NODE_STATE_LOST:   "node.lost",
}

// removeNode deletes a node and releases the allocations of its lost tasks. The release is safe
// because removing a node is the operator's confirmation that the host is gone. For an ephemeral
// node, the operator gave that confirmation by creating the token.
func (a *applier) removeNode(c *pb.RemoveNode) *pb.Fault {
	n := a.txn.Node(c.NodeId)
	if n == nil {
		return state.NewFault(pb.ErrorKind_ERROR_KIND_NOT_FOUND, "to list the nodes, run: llmos nodes", "there is no node %q", truncateText(c.NodeId))
	}
	if c.Expired && !a.txn.NodeExpiry(n).IsDue(a.txn.TimeMS()) {
		return conflictError("", "node %s is not due for automatic removal", n.Name)
	}
	// Checked first because this also blocks removal of an unreachable node.
	if f := a.checkNoLiveTask(n); f != nil {
		return f
	}
	// The agent would keep running without a node record, unless a pool deletes the host.
	isDeletedByPool := n.PoolHost != "" && !c.KeepLastCopies && a.txn.Supports(stateversion.RemovalLoss)
	if n.State == pb.NodeState_NODE_STATE_READY && !isDeletedByPool {
		return state.NewFault(pb.ErrorKind_ERROR_KIND_CONFLICT, "stop the node's agent, and wait until the node is unreachable",
			"node %s is still connected", n.Name)
	}
	if c.KeepLastCopies {
		if f := a.checkNothingIsLost(n); f != nil {
			return f
		}
	}
	if f := a.deleteNode(n, c.Expired); f != nil {
		return f
	}
	if c.Expired {
		a.addEvent("node.removed", "", "", "", "ephemeral node %s (%s) was removed because it was unreachable for too long", n.Name, n.Id)
	} else {
		a.addEvent("node.removed", "", "", "", "node %s (%s) was removed", n.Name, n.Id)
	}
	return nil
}

func (a *applier) checkNoLiveTask(n *pb.Node) *pb.Fault {
	for _, task := range a.txn.NodeTasks(n.Id) {
		if state.IsTaskLive(task.State) {
			return state.NewFault(pb.ErrorKind_ERROR_KIND_CONFLICT,
				fmt.Sprintf("wait until the job's tasks are marked as lost, or stop the job: llmos stop %s", task.JobId),
				"node %s is still running task %s", n.Name, task.Id)
		}
	}
	return nil
}

// deleteNode deletes a node that has no live task, and every reference to the node. If expired is
// true, or if the node is in a pool, the node cannot register again.
func (a *applier) deleteNode(n *pb.Node, expired bool) *pb.Fault {
	for _, task := range a.txn.NodeTasks(n.Id) {
		a.releaseAndCharge(task)
		a.addEvent("task.released", task.JobId, task.Id, n.Id, "node %s was removed, so the resources of rank %d were released", n.Name, task.Rank)
	}
	if f := a.removeNodeFromClaims(n.Id); f != nil {
		return f
	}
	a.removeNodeFromReservations(n.Id)
	if f := a.removeNodeCheckpoints(n.Id); f != nil {
		return f
	}
	versions := a.txn.NodeArtifacts(n.Id)
	for _, v := range versions {
		a.removeArtifactHolder(v, n.Id, a.txn.Text("the node was removed"))
	}
	a.txn.DeleteNode(n.Id)
	for _, v := range versions {
		a.updateVolumeAfterCopyChange(v, true)
	}
	host := a.txn.PoolHost(n.PoolHost)
	if a.markEnrollmentAbsent(n.Id, expired || host != nil); host != nil {
		a.markHostForDeletion(host)
	}
	return a.updateHookDrains(n, nil)
}

func isNotIP(text string) bool {
	addr, err := netip.ParseAddr(text)
	return err != nil || addr.Zone() != ""
}

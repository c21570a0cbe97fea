package fsm

import (
	"llmos/fsm/state"
	"llmos/fsm/stateversion"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/removal"
)

// maintenanceName returns the rolling maintenance that sent c, or "" for an operator's command. It
// returns an error if the maintenance would replace or end a drain that it did not start.
func (a *applier) maintenanceName(c *pb.DrainNode, n *pb.Node) (string, *pb.Fault) {
	name := c.Maintenance
	switch {
	case name == "":
		return "", nil
	case !state.IsValidID(name):
		return "", withHint(invalidFieldError("maintenance", "invalid maintenance name %q", truncateText(name)), "use a short name without spaces, such as driver-580")
	case n.Drain.GetMaintenance() == name, c.Drain != nil && canHookDrain(n):
		return name, nil
	case canHookDrain(n):
		return "", conflictError("run the maintenance again", "node %s is not drained by maintenance %s", n.Name, name)
	}
	return "", conflictError("to end that drain, run: llmos drain "+n.Name+" --undo", "node %s has a drain that maintenance %s did not start", n.Name, name)
}

// expectedGPUs returns Drain.working_gpus for a drain of n. A repeated maintenance keeps the first
// count, because its failed action may have removed GPUs.
func (a *applier) expectedGPUs(n *pb.Node, maintenance string) int32 {
	switch {
	case maintenance == "" || !a.txn.Supports(stateversion.RemovalLoss):
		return 0
	case n.Drain.GetMaintenance() == maintenance:
		return n.Drain.WorkingGpus
	}
	return int32(removal.CountWorkingGPUs(n))
}

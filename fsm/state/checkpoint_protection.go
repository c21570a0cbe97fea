package state

import (
	"cmp"
	"fmt"
	"slices"

	pb "llmos/proto/llmos/v1"
)

// MachineID identifies the machine of the node n with the given ID. Agents on one machine report the
// kernel's boot ID, also from containers with their own hostnames. A node that is unknown or reports
// no boot ID counts as a separate machine.
func MachineID(nodeID string, n *pb.Node) string { return cmp.Or(n.GetBootId(), nodeID) }

// CheckpointProtection returns the newest checkpoints of a job that would survive the loss of any
// one node and of any one machine. It returns nil if the job has no usable checkpoint. steps must be
// the job's saved steps.
func (s *State) CheckpointProtection(job *pb.Job, steps []SavedStep) *pb.CheckpointProtection {
	if NewestUsableStep(steps) == nil && job.GetStore().GetNewest() == nil {
		return nil
	}
	p := &pb.CheckpointProtection{
		NodeLoss:    s.newestSurvivor(job, steps, func(n *pb.Node) string { return n.Id }),
		MachineLoss: s.newestSurvivor(job, steps, func(n *pb.Node) string { return MachineID(n.Id, n) }),
	}
	p.Summary = describeProtection(p.NodeLoss, p.MachineLoss)
	return p
}

// newestSurvivor returns the newest checkpoint that survives the loss of all nodes of any one
// failure domain, or nil.
func (s *State) newestSurvivor(job *pb.Job, steps []SavedStep, domainOf func(*pb.Node) string) *pb.ProtectedCheckpoint {
	isAtRisk := func(part *pb.Checkpoint) bool { return !s.spansDomains(part.NodeIds, domainOf) }
	var local *SavedStep
	for i := range steps {
		if steps[i].Usable && !slices.ContainsFunc(steps[i].RequiredCheckpoints(), isAtRisk) {
			local = &steps[i]
			break
		}
	}
	if stored := job.GetStore().GetNewest(); IsStoredNewer(stored, local) {
		return &pb.ProtectedCheckpoint{Step: stored.Number, Epoch: stored.Epoch, RegisteredMs: stored.TimeMs, InStore: true}
	}
	if local == nil {
		return nil
	}
	return &pb.ProtectedCheckpoint{Step: local.Step, Epoch: local.Epoch, RegisteredMs: local.RegisteredMS()}
}

// spansDomains reports whether the ready nodes among holders are in at least two failure domains.
func (s *State) spansDomains(holders []string, domainOf func(*pb.Node) string) bool {
	first := ""
	for _, id := range holders {
		n := s.Node(id)
		if !isNodeReady(n) {
			continue
		}
		first = cmp.Or(first, domainOf(n))
		if domainOf(n) != first {
			return true
		}
	}
	return false
}

func describeProtection(nodeLoss, machineLoss *pb.ProtectedCheckpoint) string {
	if nodeLoss == nil {
		return "protected step: none; no checkpoint would survive the loss of a node"
	}
	text := fmt.Sprintf("protected step: %d would survive the loss of any one node", nodeLoss.Step)
	const sharedMachine = ", but not the loss of a machine, because its copies share one"
	switch {
	case nodeLoss.InStore:
		return text + ", because the store has a copy"
	case machineLoss == nil:
		return text + sharedMachine
	case machineLoss.Step != nodeLoss.Step:
		return text + sharedMachine + fmt.Sprintf("; step %d would survive that loss", machineLoss.Step)
	}
	return text
}

package controller

import (
	"slices"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
)

// This file tells agents which weights the tasks of a replica need.

// weightSerials holds the serials of AssignedWeights.target and AssignedWeights.next.
type weightSerials [2]uint64

// taskWeights returns the version that a task must serve, and the version that its node must prepare.
// Both are nil for a task without weights.
func (c *Controller) taskWeights(t *pb.Task) (target, next *pb.WeightVersion) {
	j := c.st.Job(t.JobId)
	if j.GetReplica().GetWeights() == nil || t.Epoch != j.Epoch {
		return nil, nil
	}
	if t.Rank == 0 {
		next = state.WantedWeights(c.st.Job(j.Parent), j)
	}
	return j.Replica.Weights.Target, next
}

func (c *Controller) taskWeightSerials(t *pb.Task) weightSerials {
	target, next := c.taskWeights(t)
	return weightSerials{target.GetSerial(), next.GetSerial()}
}

// assignedWeights returns the result of taskWeights with the nodes that store the versions, or nil.
func (c *Controller) assignedWeights(t *pb.Task) *pb.AssignedWeights {
	target, next := c.taskWeights(t)
	if target == nil {
		return nil
	}
	assigned := &pb.AssignedWeights{Target: &pb.HeldWeights{Version: target, Content: c.planner.VersionHolding(target.Content, t.NodeId)}}
	if next != nil {
		assigned.Next = &pb.HeldWeights{Version: next, Content: c.planner.VersionHolding(next.Content, t.NodeId)}
	}
	return assigned
}

// resendWeights updates the assignments of a service's replicas, if the service has weights.
func (c *Controller) resendWeights(serviceID string) {
	if c.st.Job(serviceID).GetServing().GetWeights() == nil {
		return
	}
	for r := range c.st.Replicas(serviceID) {
		if s := c.sessions[c.st.Task(state.TaskID(r.Id, r.Epoch, 0)).GetNodeId()]; s != nil {
			c.markSessionDirty(s)
		}
	}
}

// weightDeltaBases returns the digests of the weights that a node's replicas serve, if the replicas need
// the content with the given digest next. The initial weights belong to another artifact than their successors.
func (c *Controller) weightDeltaBases(node string, digest []byte) (out [][]byte) {
	for t := range c.st.NodeTasks(node) {
		if target, next := c.taskWeights(t); slices.Equal(next.GetContent().GetManifestSha256(), digest) {
			out = append(out, target.Content.ManifestSha256)
		}
	}
	return out
}

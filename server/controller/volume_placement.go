package controller

import (
	"fmt"
	"slices"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
	"llmos/server/scheduler"
)

// This file tells the scheduler on which nodes a job with volumes can run.

// minVolumeLocalityBytes makes the node with a volume's directory attractive even if the volume is small.
const minVolumeLocalityBytes = 1 << 30

// placeNearVolumes makes a job prefer the node that has the directory of its largest volume. A volume whose
// newest files are only on one node requires that node.
func (c *Controller) placeNearVolumes(record *pb.Job, job *scheduler.Job) {
	for _, m := range state.VolumeMounts(record.Spec) {
		v := c.st.Volume(m.Id)
		node := c.st.Node(v.NodeId)
		if _, onlyNode := state.VolumeAvailability(c.st, v); onlyNode != "" {
			requireNode(job, node, m.Name)
		}
		if bytes := max(v.UsedBytes, minVolumeLocalityBytes); node != nil && bytes > job.Checkpoint.Bytes {
			job.Checkpoint = scheduler.CheckpointLocation{Bytes: bytes, Holders: [][]string{{node.Id}}}
		}
	}
}

func requireNode(job *scheduler.Job, node *pb.Node, volume string) {
	all := []scheduler.NodeExpr{{
		Match:       &scheduler.LabelMatch{Key: "node", Values: []string{node.Id}},
		Description: fmt.Sprintf("the node is %s, which has the only copy of the newest files of volume %s", node.Name, volume),
		Remedy:      "to see the volume's status, run: llmos volume ls " + volume,
	}}
	if job.Where != nil {
		all = append(all, *job.Where)
	}
	job.Where = &scheduler.NodeExpr{All: all}
	// The scheduler reuses a claimed slot without checking the job's condition.
	if job.Claim != nil && slices.ContainsFunc(job.Claim.Slots, func(s scheduler.Slot) bool { return s.NodeID != node.Id }) {
		job.Claim = nil
	}
}

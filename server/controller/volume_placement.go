package controller

import (
	"fmt"
	"slices"
	"strings"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
	"llmos/server/scheduler"
)

// This file tells the scheduler on which nodes a job with volumes can run.

// minVolumeLocalityBytes makes the node with a volume's directory attractive even if the volume is small.
const minVolumeLocalityBytes = 1 << 30

// placeNearVolumes makes a job prefer the node that has the directory of its largest volume. A volume whose
// newest files are only on one node requires that node. Other nodes need disk space for the volumes.
func (c *Controller) placeNearVolumes(spec *pb.JobSpec, user string, job *scheduler.Job) {
	var volumes []*pb.Volume
	for _, m := range state.VolumeMounts(spec) {
		v := c.st.Volume(m.Id)
		if v == nil { // the spec of a dry run has only names
			v = c.st.FindVolume(m.Name, state.JobQueue(spec), user)
		}
		if v == nil {
			continue
		}
		volumes = append(volumes, v)
		node := c.st.Node(v.NodeId)
		if _, onlyNode := state.VolumeAvailability(c.st, v); onlyNode != "" {
			requireNode(job, node, m.Name)
		}
		if bytes := max(v.UsedBytes, minVolumeLocalityBytes); node != nil && bytes > job.Checkpoint.Bytes {
			job.Checkpoint = scheduler.CheckpointLocation{Bytes: bytes, Holders: [][]string{{node.Id}}}
		}
	}
	job.Volumes = c.volumeSpace(volumes)
}

// volumeSpace returns the disk space that volumes take on a node: a directory and the current version of each.
// It returns nil if there are no volumes.
func (c *Controller) volumeSpace(volumes []*pb.Volume) *scheduler.VolumeSpace {
	if len(volumes) == 0 {
		return nil
	}
	space := &scheduler.VolumeSpace{PresentBytes: map[string]int64{}}
	var names []string
	for _, v := range volumes {
		names = append(names, "volume "+v.Definition.Name)
		version := state.VolumeVersion(c.st, v, v.Version)
		total := v.UsedBytes + version.GetSizeBytes()
		space.Bytes += total
		for _, holder := range version.GetNodeIds() {
			if holder != v.NodeId {
				space.PresentBytes[holder] += version.SizeBytes
			}
		}
		if v.NodeId != "" {
			space.PresentBytes[v.NodeId] += total
			space.DirectoryNodes = append(space.DirectoryNodes, v.NodeId)
		}
	}
	space.Description = strings.Join(names, " and ")
	return space
}

// withVolumeDiskFree returns a copy of nodes in which VolumeDiskFree is set, if a pending job has volumes.
func (c *Controller) withVolumeDiskFree(nodes []scheduler.Node, pending []scheduler.Job) []scheduler.Node {
	if !slices.ContainsFunc(pending, func(j scheduler.Job) bool { return j.Volumes != nil }) {
		return nodes
	}
	nodes = slices.Clone(nodes)
	for i := range nodes {
		nodes[i].VolumeDiskFree = c.unallocatedDiskBytes(&nodes[i]) - c.arrivingVolumeBytes(&nodes[i])
	}
	return nodes
}

// unallocatedDiskBytes returns the free disk space of a node that no task has requested. The node's record
// follows the free space only below the capacity for tasks. Above that, the latest sample has the amount.
func (c *Controller) unallocatedDiskBytes(n *scheduler.Node) int64 {
	s := c.sessions[n.ID]
	if s == nil || n.DiskTaken > 0 {
		return n.DiskFree
	}
	allocated := n.Disk - n.DiskFree
	return max(n.DiskFree, s.diskFreeBytes-allocated)
}

// arrivingVolumeBytes returns the disk space of the volumes that a node is fetching for tasks that have not started.
func (c *Controller) arrivingVolumeBytes(n *scheduler.Node) (bytes int64) {
	if len(n.Holdings) == 0 {
		return 0
	}
	for v := range c.st.NodeVolumes(n.ID) {
		taskID := v.GetWriter().GetTaskId()
		if c.st.Allocation(taskID) == nil || c.st.Task(taskID).GetStartedMs() > 0 {
			continue
		}
		if version := state.VolumeVersion(c.st, v, v.Version); version != nil && !slices.Contains(version.NodeIds, n.ID) {
			bytes += v.UsedBytes + version.SizeBytes
		}
	}
	return bytes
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

package scheduler

import (
	"fmt"
	"slices"

	"llmos/proto/util/humanize"
)

// This file keeps a job off the nodes whose disks are too small for the job's volumes. The ledger does
// not account for that space, because a volume outlives its task.

// VolumeSpace is the disk space that the volumes of a job take on the job's node.
type VolumeSpace struct {
	Description    string           // such as "volume db"
	Bytes          int64            // on a node that has none of the files
	PresentBytes   map[string]int64 // the part of Bytes that a node already has, by node ID
	DirectoryNodes []string         // IDs of the nodes that have the directory of one of the volumes
}

// missingBytes returns the disk space that the volumes would newly take on n.
func (v *VolumeSpace) missingBytes(n *Node) int64 { return v.Bytes - v.PresentBytes[n.ID] }

// fitsOn reports whether n has space for the volumes, after otherBytes have been used.
func (v *VolumeSpace) fitsOn(n *Node, otherBytes int64) bool {
	if n.Disk == 0 || v.Bytes+otherBytes <= n.VolumeDiskFree {
		return true
	}
	missing := v.missingBytes(n)
	return missing == 0 || missing+otherBytes <= n.VolumeDiskFree
}

// isTooLargeForAny reports whether the volumes exclude one of the nodes. v may be nil.
func (v *VolumeSpace) isTooLargeForAny(nodes []Node) bool {
	return v != nil && slices.ContainsFunc(nodes, func(n Node) bool { return !v.fitsOn(&n, 0) })
}

// nodesWithVolumeSpace returns the nodes that have space for the volumes of job, in addition to its task's
// own disk request and the volumes of the jobs that this pass has placed.
func (p *gangPlacer) nodesWithVolumeSpace(job *Job) nodeSet {
	taken := map[int32]int64{}
	for i := range p.placed {
		if gang := &p.placed[i]; gang.volumes != nil && len(gang.nodes) > 0 {
			node := gang.nodes[0]
			taken[node] += gang.volumes.missingBytes(&p.free.specs[node])
		}
	}
	nodes := p.free.emptyNodeSet()
	for node := range p.free.specs {
		if job.Volumes.fitsOn(&p.free.specs[node], job.Roles[0].Task.Disk+taken[int32(node)]) {
			nodes.add(p.free, node)
		}
	}
	return nodes
}

// explainDisksOfVolumes explains a job that no schedulable node could run, even without other jobs, because of
// its volumes. It returns the zero reason for other jobs.
func (p *Plan) explainDisksOfVolumes(job *Job) PendingReason {
	if job.Volumes == nil || p.fitsOnEmptyNodes(job) {
		return PendingReason{}
	}
	r := p.capacityAfterPlan()
	if node := r.findFullDiskNode(job); node >= 0 {
		defer r.openFullDisk(node)()
		defer p.capacityView(modeEmpty).openFullDisk(node)()
		return p.explainNoCapacity(job)
	}
	withoutVolumes := *job
	withoutVolumes.Volumes = nil
	if !p.fitsOnEmptyNodes(&withoutVolumes) {
		return PendingReason{}
	}
	return p.explainVolumeSpace(job)
}

// fitsOnEmptyNodes reports whether job would fit if all tasks had ended.
func (p *Plan) fitsOnEmptyNodes(job *Job) bool {
	placer := newGangPlacer(p.capacityView(modeEmpty))
	placer.running = p.running
	defer placer.free.rollback(len(placer.free.undoLog))
	_, ok := placer.placeGang(job)
	return ok
}

// explainVolumeSpace explains a job whose volumes fit on none of its nodes. The reason names the node that
// lacks the least space.
func (p *Plan) explainVolumeSpace(job *Job) PendingReason {
	empty := p.capacityView(modeEmpty)
	shape := empty.shapeForRequest(&job.Roles[0].Task)
	needed := func(n *Node) int64 { return job.Volumes.missingBytes(n) + shape.disk }
	var closest *Node
	for node := range empty.specs {
		n := &empty.specs[node]
		if empty.tasksThatFit(node, &shape) == 0 || !n.Satisfies(job.Where) || job.Volumes.fitsOn(n, shape.disk) {
			continue
		}
		if closest == nil || needed(n)-n.VolumeDiskFree < needed(closest)-closest.VolumeDiskFree {
			closest = n
		}
	}
	text := "no eligible node has enough disk space for " + job.Volumes.Description
	if closest != nil {
		text += fmt.Sprintf(": the job needs %s on %s, which has %s free",
			humanize.Bytes(needed(closest)), closest.displayName(), humanize.Bytes(max(closest.VolumeDiskFree, 0)))
	}
	return PendingReason{Cause: CauseDisk, Text: text,
		Remedy: "free disk space on a node, add a node with a larger disk, or let the job run on the volume's last node; " +
			"to see that node, run: llmos volume ls"}
}

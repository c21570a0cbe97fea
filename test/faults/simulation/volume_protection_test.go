//go:build !race

package simulation

import (
	"bytes"
	"maps"
	"slices"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/stored"
)

// This file checks that the newest clean state of a volume that has had its copies is never lost while one
// copy exists. The checks know from the faults which states are clean, and from the writes which are newer.

// tear replaces the files of a directory with what a power cut has left.
func (p *volumePromises) tear(d *volumeDir, files writes) {
	p.c.Logf("volume-torn %s becomes %s", d.files.label(), files.label())
	h := p.histories[d.volumeID()]
	if slices.Equal(h.newest, d.files) || h.tasks[d.record.TaskID] {
		h.addState(files)
	}
	p.torn[string(files.label().digest())] = true
	d.files = files
	d.onDisk = files
}

func (p *volumePromises) isListed(volumeID, digest string) bool {
	return slices.ContainsFunc(p.versions(volumeID), func(v *pb.ArtifactVersion) bool { return string(v.ManifestSha256) == digest })
}

// hasCopy reports whether a host has a state in its store or in a directory.
func (p *volumePromises) hasCopy(volumeID string, digest []byte) bool {
	hasState := func(d *volumeDir) bool {
		return d.volumeID() == volumeID && bytes.Equal(d.files.label().digest(), digest)
	}
	return slices.ContainsFunc(p.c.nodes, func(n *node) bool {
		return !n.destroyed && (n.store.has(digest) || slices.ContainsFunc(n.volumes.dirs, hasState))
	})
}

// checkProtection follows the copies that the servers record, and checks the versions that they delete.
func (p *volumePromises) checkProtection(before *state.State, commands []*pb.Command) {
	st := p.c.State()
	for _, id := range slices.Sorted(maps.Keys(p.histories)) {
		h := p.histories[id]
		v := st.Volume(id)
		if v == nil || !slices.ContainsFunc(commands, concernsVolumes) {
			continue
		}
		p.checkRepair(v)
		for version := range st.VolumeVersions(v) {
			digest := string(version.ManifestSha256)
			hasCopies := len(version.NodeIds) >= min(state.DefaultReplicaCount, len(slices.Collect(st.Nodes())))
			if hasCopies && !p.torn[digest] && h.ages[digest] > h.ages[h.protected] {
				h.protected = digest
			}
		}
		isRemovedByUser := slices.ContainsFunc(commands, func(c *pb.Command) bool { return c.GetChangeVolume().GetVolumeId() == id })
		for version := range before.VolumeVersions(v) {
			if !isRemovedByUser && !p.isListed(id, string(version.ManifestSha256)) {
				p.checkDeletedVersion(id, version)
			}
		}
	}
}

// checkRepair fails if users are told to give up files that the volume's last node has, and can store again.
func (p *volumePromises) checkRepair(v *pb.Volume) {
	st := p.c.State()
	current := state.VolumeVersion(st, v, v.Version)
	isUnreachable := state.StatusOfVolume(st, v) == pb.VolumeStatus_VOLUME_STATUS_UNREACHABLE
	isNodeReady := st.Node(v.NodeId).GetState() == pb.NodeState_NODE_STATE_READY
	if !isUnreachable || !isNodeReady || v.SaveError != "" || len(current.GetNodeIds()) > 0 {
		return
	}
	isIntact := func(d *volumeDir) bool {
		return d.record.Lease == v.Lease && d.volumeID() == v.Definition.Id &&
			bytes.Equal(d.files.label().digest(), current.GetManifestSha256())
	}
	if slices.ContainsFunc(p.c.nodeByID(v.NodeId).volumes.dirs, isIntact) {
		p.c.Failf("volume %s needs a recovery, although its directory on %s is intact", v.Definition.Name, v.NodeId)
	}
}

func concernsVolumes(c *pb.Command) bool {
	return c.GetReportVolume() != nil || c.GetChangeVolume() != nil || c.GetRemoveNode() != nil || c.GetCollect() != nil ||
		isNameOf(stored.Volume, c.GetHoldArtifact().GetArtifact())
}

func (p *volumePromises) checkDeletedVersion(volumeID string, version *pb.ArtifactVersion) {
	h := p.histories[volumeID]
	digest := string(version.ManifestSha256)
	if !p.hasCopy(volumeID, version.ManifestSha256) || len(version.NodeIds) == 0 {
		return
	}
	if digest == h.protected {
		p.c.Failf("the servers delete %s, the newest clean state that has had its copies", p.c.labels[digest])
	}
	for _, n := range p.c.nodes {
		isCopying := n.store.copying != nil && string(n.store.copying.holding.Checkpoint.ManifestSha256) == digest
		if isCopying && len(version.NodeIds) == 1 && h.ages[digest] > h.ages[h.protected] {
			p.c.Failf("the servers delete %s while %s is copying it", p.c.labels[digest], n.id)
		}
	}
}

// checkLastCopy runs after n has deleted a directory or a stored copy. volumeID is empty for other content.
func (p *volumePromises) checkLastCopy(n *node, volumeID string, digest []byte) {
	h := p.histories[volumeID]
	if h == nil || h.protected != string(digest) || p.hasCopy(volumeID, digest) {
		return
	}
	p.c.Failf("%s deletes the last copy of %s, the newest clean state that has had its copies", n.id, p.c.labels[string(digest)])
}

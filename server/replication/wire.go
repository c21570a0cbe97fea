package replication

import (
	"slices"

	"llmos/fsm/state"
	"llmos/proto/compat"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/stored"
)

// This file converts content to the messages of the agent protocol.

// EncodeHoldings returns the complete list of h.
func (p *Planner) EncodeHoldings(h *Holdings, prover *Prover) *pb.Holdings {
	list := &pb.Holdings{TreeRetention: h.retention}
	for _, c := range h.all() {
		list.Holdings = append(list.Holdings, p.encodeWithProof(&c, prover))
	}
	return list
}

// EncodeChanges returns the message that turns the holdings old into next.
func (p *Planner) EncodeChanges(old, next *Holdings, prover *Prover) *pb.Holdings {
	list := &pb.Holdings{Partial: true, TreeRetention: next.retention}
	changed, removed := diffHoldings(old, next)
	for _, c := range changed {
		list.Holdings = append(list.Holdings, p.encodeWithProof(c, prover))
	}
	for _, key := range removed {
		list.Removed = append(list.Removed, key.Wire())
	}
	return list
}

// encodeWithProof returns the holding of a copy, with a proof if the node keeps the copy.
func (p *Planner) encodeWithProof(c *nodeCopy, prover *Prover) *pb.Holding {
	h := &pb.Holding{Held: c.held, Spare: c.spare, Sources: c.sources, Tier: c.tier, Partial: c.partial}
	if c.part != nil {
		h.Checkpoint = state.CopyCheckpoint(withoutMembers(c.part))
	} else {
		h.Checkpoint = p.versionWithProvenance(c.version, c.artifact)
	}
	if !c.spare {
		h.Checkpoint.Proof = prover.contentProof(h.Checkpoint)
	}
	return h
}

// PartHolding describes a checkpoint part that a task on the given node needs. An empty node ID stands for
// any node.
func (p *Planner) PartHolding(part *pb.Checkpoint, nodeID string) *pb.Holding {
	return &pb.Holding{
		Checkpoint: withoutMembers(part),
		Held:       slices.Contains(part.NodeIds, nodeID),
		Sources:    p.sources(part.NodeIds, nodeID),
	}
}

// StoredPartHolding describes one part of the version v in a store outside the cluster.
func StoredPartHolding(v *pb.StoredVersion, part *pb.Checkpoint) *pb.Holding {
	part = withoutMembers(part)
	return &pb.Holding{Checkpoint: part, Stored: state.StoredPartVersion(v, part)}
}

// VersionHolding describes an artifact version that a task on the given node needs.
func (p *Planner) VersionHolding(ref *pb.ArtifactRef, nodeID string) *pb.Holding {
	v := p.st.ArtifactVersion(ref.GetName(), ref.GetVersion())
	if v == nil { // the version was deleted after the job finished, and the task is being stopped
		v = &pb.ArtifactVersion{Artifact: ref.GetName(), Version: ref.GetVersion(), ManifestSha256: ref.GetManifestSha256()}
	}
	h := &pb.Holding{
		Checkpoint: p.versionWithProvenance(v, p.artifacts[v.Artifact]),
		Held:       slices.Contains(v.NodeIds, nodeID),
		Sources:    p.sources(v.NodeIds, nodeID),
	}
	if state.HasManagedCopy(v) {
		h.Stored = p.st.ManagedCopy(v, v.Store.Location, v.Store.Queue)
	}
	return h
}

func versionToWire(v *pb.ArtifactVersion) *pb.Checkpoint {
	content := stored.VersionKey(v).Wire()
	content.Name = v.ContentName
	content.ManifestSha256 = v.ManifestSha256
	content.SizeBytes = v.SizeBytes
	content.Files = v.Files
	content.SavedMs = v.CreatedMs
	return content
}

// versionWithProvenance is like versionToWire, and adds the provenance that a holder stores with the
// version. artifact may be nil.
func (p *Planner) versionWithProvenance(v *pb.ArtifactVersion, artifact *pb.Artifact) *pb.Checkpoint {
	content := versionToWire(v)
	if artifact != nil {
		content.Provenance = &pb.ArtifactProvenance{
			Generation: compat.ClusterGeneration(p.st.Cluster()).Number,
			Owner:      artifact.Owner,
			Queue:      artifact.Queue,
			User:       v.User,
			Source:     v.Source,
			Copies:     v.Copies,
			Volume:     p.st.VolumeProvenance(v),
			Purpose:    artifact.Purpose,
		}
	}
	return content
}

// withoutMembers returns a part without the list of its recovery point, which an agent does not need
// and which grows with the gang.
func withoutMembers(part *pb.Checkpoint) *pb.Checkpoint {
	if len(part.Tree.GetMembers()) == 0 {
		return part
	}
	part = state.CopyCheckpoint(part)
	part.Tree = state.CopyCheckpointTree(part.Tree)
	part.Tree.Members = nil
	return part
}

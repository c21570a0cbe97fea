package replication

import (
	"crypto/hmac"
	"crypto/sha256"
	"fmt"
	"hash"

	"google.golang.org/protobuf/proto"

	"llmos/fsm/state"
	"llmos/fsm/stateversion"
	"llmos/proto/compat"
	pb "llmos/proto/llmos/v1"
)

// This file keeps a node from forging content that a restored cluster adopts. The restored state cannot
// tell which node ran which task after the backup, so nodes store a proof with each copy:
//   - A task proof shows that a node ran a rank. It covers all checkpoints of that rank, including those
//     that were saved while no server was reachable.
//   - A content proof shows that the servers listed one checkpoint or artifact version. A node that only
//     holds a copy can therefore report nothing but that copy.

// A Prover computes and checks proofs with HMAC-SHA-256.
type Prover struct {
	mac     hash.Hash
	message []byte
}

// NewProver returns a prover whose key must survive a restore.
func NewProver(key []byte) *Prover {
	return &Prover{mac: hmac.New(sha256.New, key)}
}

func (p *Prover) sum() []byte {
	p.mac.Reset()
	p.mac.Write(p.message)
	return p.mac.Sum(nil)
}

// TaskProof returns the proof that a node runs a rank.
func (p *Prover) TaskProof(jobID string, epoch uint64, rank int32, nodeID string) []byte {
	p.message = fmt.Appendf(p.message[:0], "task %q %d %d %q", jobID, epoch, rank, nodeID)
	return p.sum()
}

// VolumeProof returns the proof that a node has a lease of a volume.
func (p *Prover) VolumeProof(d *pb.VolumeDefinition, lease uint64, nodeID string) []byte {
	p.message = fmt.Appendf(p.message[:0], "volume %q %q %q %q %t %d %d %q",
		d.GetId(), d.GetName(), d.GetQueue(), d.GetOwner(), d.GetPersonal(), d.GetLimitBytes(), lease, nodeID)
	if d.GetCreatedMs() != 0 {
		p.message = fmt.Appendf(p.message, " %d", d.CreatedMs)
	}
	return p.sum()
}

// hadLease reports whether the state or a proof shows that a node has or had the lease in a report.
func (p *Prover) hadLease(st *state.State, nodeID string, r *pb.CheckpointReport) bool {
	if r.Volume.Outcome == pb.VolumeOutcome_VOLUME_OUTCOME_OFFERED { // an offer changes nothing
		return st.Supports(stateversion.VolumeHistory)
	}
	d, lease := r.Volume.Definition, r.Volume.Lease
	v := st.Volume(d.GetId())
	return v.GetNodeId() == nodeID && v.Lease == lease || hmac.Equal(r.Checkpoint.Proof, p.VolumeProof(d, lease, nodeID))
}

// contentProof covers the fields that a node stores with a copy.
func (p *Prover) contentProof(k *pb.Checkpoint) []byte {
	covered := &pb.Checkpoint{Artifact: k.Artifact, JobId: k.JobId, Epoch: k.Epoch, Step: k.Step, Rank: k.Rank, Revision: k.Revision, Name: k.Name,
		ManifestSha256: k.ManifestSha256, SizeBytes: k.SizeBytes, Files: k.Files, SavedMs: k.SavedMs, FallbackLevel: k.FallbackLevel,
		WorldSize: k.WorldSize, Provenance: k.Provenance}
	if k.Tree != nil {
		covered.Tree = state.CopyCheckpointTree(k.Tree)
		covered.Tree.Members = nil
	}
	// The message has been encoded or decoded before, so it is valid.
	p.message, _ = proto.MarshalOptions{Deterministic: true}.MarshalAppend(append(p.message[:0], "content "...), covered)
	return p.sum()
}

// CheckProofs returns a node's reports without their proofs, and separately the content that a restored
// cluster must not adopt from the node.
func (p *Prover) CheckProofs(st *state.State, nodeID string, reports []*pb.CheckpointReport) (accepted []*pb.CheckpointReport, unproven []*pb.Checkpoint) {
	for _, r := range reports {
		k := r.Checkpoint
		// A backup with an earlier state version cannot order the versions of a volume until it is upgraded.
		isTooNew := k.Provenance.GetVolume() != nil && !st.Supports(stateversion.VolumeHistory)
		if r.Volume != nil && !p.hadLease(st, nodeID, r) || !r.Lost && wouldAdopt(st, nodeID, k) && (isTooNew || !p.isProven(nodeID, k)) {
			unproven = append(unproven, k)
			continue
		}
		if len(k.Proof) > 0 {
			r = proto.CloneOf(r)
			r.Checkpoint.Proof = nil
		}
		accepted = append(accepted, r)
	}
	return accepted, unproven
}

// wouldAdopt reports whether the state machine could record k although the state does not vouch for it.
func wouldAdopt(st *state.State, nodeID string, k *pb.Checkpoint) bool {
	generation := compat.ClusterGeneration(st.Cluster())
	switch {
	case !generation.IsEarlierEpoch(k.Epoch) || len(k.ManifestSha256) == 0:
		return false
	case k.Artifact != "":
		isKnown := hmac.Equal(st.ArtifactVersion(k.Artifact, k.Epoch).GetManifestSha256(), k.ManifestSha256)
		return k.JobId == "" && !isKnown && k.Provenance.GetGeneration() < generation.Number
	}
	return st.CheckpointWithContent(k) == nil && st.Task(state.TaskID(k.JobId, k.Epoch, k.Rank)).GetNodeId() != nodeID
}

func (p *Prover) isProven(nodeID string, k *pb.Checkpoint) bool {
	return hmac.Equal(k.Proof, p.contentProof(k)) ||
		k.Artifact == "" && hmac.Equal(k.Proof, p.TaskProof(k.JobId, k.Epoch, k.Rank, nodeID))
}

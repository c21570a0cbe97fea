package controller

import (
	"crypto/hmac"
	"crypto/sha256"
	"fmt"
	"hash"

	"google.golang.org/protobuf/proto"

	"llmos/fsm/state"
	"llmos/proto/compat"
	pb "llmos/proto/llmos/v1"
)

// This file keeps a node from forging content that a restored cluster adopts. The restored state cannot
// tell which node ran which task after the backup, so nodes store a proof with each copy:
//   - A task proof shows that a node ran a rank. It covers all checkpoints of that rank, including those
//     that were saved while no server was reachable.
//   - A content proof shows that the servers listed one checkpoint or artifact version. A node that only
//     holds a copy can therefore report nothing but that copy.

// contentProver computes proofs with HMAC-SHA-256. It is not safe for concurrent use.
type contentProver struct {
	mac     hash.Hash
	message []byte
}

func newContentProver(key []byte) *contentProver {
	return &contentProver{mac: hmac.New(sha256.New, key)}
}

func (p *contentProver) sum() []byte {
	p.mac.Reset()
	p.mac.Write(p.message)
	return p.mac.Sum(nil)
}

func (p *contentProver) taskProof(jobID string, epoch uint64, rank int32, nodeID string) []byte {
	p.message = fmt.Appendf(p.message[:0], "task %q %d %d %q", jobID, epoch, rank, nodeID)
	return p.sum()
}

// contentProof covers the fields that a node stores with a copy.
func (p *contentProver) contentProof(k *pb.Checkpoint) []byte {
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

// withProofs returns a copy of holdings in which each copy that the node keeps has a content proof.
func (p *contentProver) withProofs(holdings *pb.Holdings) *pb.Holdings {
	if len(holdings.Holdings) == 0 {
		return holdings
	}
	proven := proto.CloneOf(holdings)
	for _, h := range proven.Holdings {
		if !h.Spare {
			h.Checkpoint.Proof = p.contentProof(h.Checkpoint)
		}
	}
	return proven
}

// checkProofs returns a node's reports without their proofs, and separately the content that a restored
// cluster must not adopt from the node.
func (c *Controller) checkProofs(nodeID string, reports []*pb.CheckpointReport) (accepted []*pb.CheckpointReport, unproven []*pb.Checkpoint) {
	for _, r := range reports {
		k := r.Checkpoint
		if !r.Lost && c.wouldAdopt(nodeID, k) && !c.isProven(nodeID, k) {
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
func (c *Controller) wouldAdopt(nodeID string, k *pb.Checkpoint) bool {
	generation := compat.ClusterGeneration(c.st.Cluster())
	switch {
	case !generation.IsEarlierEpoch(k.Epoch) || len(k.ManifestSha256) == 0:
		return false
	case k.Artifact != "":
		isKnown := hmac.Equal(c.st.ArtifactVersion(k.Artifact, k.Epoch).GetManifestSha256(), k.ManifestSha256)
		return k.JobId == "" && !isKnown && k.Provenance.GetGeneration() < generation.Number
	}
	return c.st.CheckpointWithContent(k) == nil && c.st.Task(state.TaskID(k.JobId, k.Epoch, k.Rank)).GetNodeId() != nodeID
}

func (c *Controller) isProven(nodeID string, k *pb.Checkpoint) bool {
	return hmac.Equal(k.Proof, c.prover.contentProof(k)) ||
		k.Artifact == "" && hmac.Equal(k.Proof, c.prover.taskProof(k.JobId, k.Epoch, k.Rank, nodeID))
}

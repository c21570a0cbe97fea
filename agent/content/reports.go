package content

import (
	"context"
	"encoding/hex"
	"log/slog"
	"strings"
	"sync"

	"google.golang.org/protobuf/proto"

	"llmos/agent/checkpoint"
	pb "llmos/proto/llmos/v1"
)

// corruptCopyPrefix starts the reason of every report of a corrupt replica.
const corruptCopyPrefix = "the copy is corrupt: "

// contentReporter reports the node's checkpoints and artifacts to the servers and tracks the
// acknowledgments. It is safe for concurrent use.
type contentReporter struct {
	Store  *checkpoint.Store // the disk store
	memory *checkpoint.MemoryTier
	send   func(*pb.CheckpointReport) // queues a report for the servers
	log    *slog.Logger
	acks   ackTracker

	// Held from the removal of corrupt content's Refs until the reports are queued. reportMissing
	// therefore cannot report the removed Refs first.
	lossMu sync.Mutex
}

func newContentReporter(store *checkpoint.Store, memory *checkpoint.MemoryTier, send func(*pb.CheckpointReport), log *slog.Logger) *contentReporter {
	return &contentReporter{Store: store, memory: memory, send: send, log: log, acks: ackTracker{byKey: map[checkpoint.Key]*reportAck{}}}
}

// KeyFromProto returns the store key of a checkpoint or artifact.
func KeyFromProto(c *pb.Checkpoint) checkpoint.Key {
	return checkpoint.Key{Artifact: c.GetArtifact(), Job: c.GetJobId(), Epoch: c.GetEpoch(), Step: c.GetStep(), Rank: c.GetRank(), Revision: c.GetRevision()}
}

// refFromProto converts a checkpoint record from the servers to a Ref.
func refFromProto(c *pb.Checkpoint, d checkpoint.Digest) checkpoint.Ref {
	return checkpoint.Ref{Key: KeyFromProto(c), Name: c.GetName(), Digest: d, Size: c.GetSizeBytes(), Files: int(c.GetFiles()), SavedMS: c.GetSavedMs(),
		FallbackLevel: c.GetFallbackLevel(), WorldSize: c.GetWorldSize(), Provenance: provenanceFromProto(c.GetProvenance()), Tree: encodeTree(c.GetTree()),
		Proof: hex.EncodeToString(c.GetProof())}
}

// encodeTree returns the description of a tree without the fields that the servers compute.
func encodeTree(tree *pb.CheckpointTree) checkpoint.EncodedTree {
	if tree == nil {
		return ""
	}
	tree = proto.CloneOf(tree)
	tree.Members = nil
	encoded, _ := proto.Marshal(tree) // the message was decoded from the same format
	return checkpoint.EncodedTree(encoded)
}

func decodeTree(encoded checkpoint.EncodedTree) *pb.CheckpointTree {
	if encoded == "" {
		return nil
	}
	tree := &pb.CheckpointTree{}
	_ = proto.Unmarshal([]byte(encoded), tree) // the servers reject a damaged description
	return tree
}

func provenanceFromProto(p *pb.ArtifactProvenance) checkpoint.Provenance {
	from := checkpoint.Provenance{Generation: p.GetGeneration(), Owner: p.GetOwner(), Queue: p.GetQueue(), User: p.GetUser(),
		Source: p.GetSource(), Copies: p.GetCopies()}
	volume, _ := proto.Marshal(p.GetVolume()) // the messages were decoded from the same format
	purpose, _ := proto.Marshal(p.GetPurpose())
	from.Volume = hex.EncodeToString(volume)
	from.Purpose = hex.EncodeToString(purpose)
	return from
}

func provenanceToProto(p checkpoint.Provenance) *pb.ArtifactProvenance {
	if p.Generation == 0 {
		return nil
	}
	from := &pb.ArtifactProvenance{Generation: p.Generation, Owner: p.Owner, Queue: p.Queue, User: p.User, Source: p.Source,
		Copies: p.Copies}
	if encoded, _ := hex.DecodeString(p.Volume); len(encoded) > 0 {
		from.Volume = &pb.VolumeProvenance{}
		_ = proto.Unmarshal(encoded, from.Volume) // the servers reject a damaged description
	}
	if encoded, _ := hex.DecodeString(p.Purpose); len(encoded) > 0 {
		from.Purpose = &pb.ArtifactPurpose{}
		_ = proto.Unmarshal(encoded, from.Purpose)
	}
	return from
}

// refToProto converts a Ref to the record that the servers store.
func refToProto(r checkpoint.Ref) *pb.Checkpoint {
	proof, _ := hex.DecodeString(r.Proof) // the servers reject a damaged proof
	return &pb.Checkpoint{Artifact: r.Artifact, JobId: r.Job, Epoch: r.Epoch, Step: r.Step, Rank: r.Rank, Name: r.Name, ManifestSha256: r.Digest[:],
		SizeBytes: r.Size, Files: ClampFileCount(r.Files), SavedMs: r.SavedMS, Revision: r.Revision, FallbackLevel: r.FallbackLevel,
		WorldSize: r.WorldSize, Provenance: provenanceToProto(r.Provenance), Tree: decodeTree(r.Tree), Proof: proof}
}

// ClampFileCount limits a file count to 1,048,576, the maximum that the servers record.
func ClampFileCount(n int) int32 { return int32(min(n, 1<<20)) }

// ReportStored reports to the servers that this node holds ref.
func (r *contentReporter) ReportStored(ref checkpoint.Ref) {
	r.acks.expectAck(ref.Key)
	r.send(&pb.CheckpointReport{Checkpoint: refToProto(ref), InMemory: r.IsInMemory(ref) && !r.isOnDisk(ref)})
}

func (r *contentReporter) isOnDisk(ref checkpoint.Ref) bool {
	have, ok := r.Store.Ref(ref.Key)
	return ok && have.Digest == ref.Digest
}

// IsInMemory reports whether the memory tier has ref.
func (r *contentReporter) IsInMemory(ref checkpoint.Ref) bool {
	have, ok := r.memory.Ref(ref.Key)
	return ok && have.Digest == ref.Digest
}

// FindRef returns the Ref with the given key and digest from the disk or memory tier.
func (r *contentReporter) FindRef(key checkpoint.Key, d checkpoint.Digest) (checkpoint.Ref, bool) {
	if ref, ok := r.Store.Ref(key); ok && ref.Digest == d {
		return ref, true
	}
	ref, ok := r.memory.Ref(key)
	return ref, ok && ref.Digest == d
}

// ReportRejected reports why a saved checkpoint was not stored. The servers show the reason to the
// user.
func (r *contentReporter) ReportRejected(key checkpoint.Key, name, reason string) {
	r.log.Warn("checkpoint rejected", "job", key.Job, "rank", key.Rank, "name", name, "reason", reason)
	r.send(&pb.CheckpointReport{Checkpoint: &pb.Checkpoint{JobId: key.Job, Epoch: key.Epoch, Step: key.Step, Rank: key.Rank,
		Name: strings.ToValidUTF8(name, "?"), Fault: strings.ToValidUTF8(reason, "?")}})
}

// ReportCorrupt removes the Refs to corrupt content and reports them as lost, unless the other tier
// has an intact copy.
func (r *contentReporter) ReportCorrupt(d checkpoint.Digest, reason string) {
	r.lossMu.Lock()
	defer r.lossMu.Unlock()
	// The caller may have seen only the chunks that an earlier reader marked as missing.
	if damage := r.Store.Damage(d); damage != nil {
		reason = damage.Error()
	}
	lost := r.memory.DropCorrupt(d)
	if len(lost) == 0 || !r.Store.Has(d) {
		lost = append(lost, r.Store.RemoveRefsTo(d)...)
	}
	for _, ref := range lost {
		if _, inBothTiers := r.FindRef(ref.Key, d); inBothTiers {
			r.ReportStored(ref)
			continue
		}
		r.acks.markLost(ref.Key)
		r.log.Warn("checkpoint replica lost", "checkpoint", ref.Key, "reason", reason)
		r.send(&pb.CheckpointReport{Checkpoint: refToProto(ref), Lost: true, Reason: corruptCopyPrefix + reason})
	}
}

// reportMissing reports that the node lacks a replica that the servers list. reason applies unless
// the store has found the content d to be corrupt.
func (r *contentReporter) reportMissing(c *pb.Checkpoint, d checkpoint.Digest, reason string) {
	r.lossMu.Lock()
	defer r.lossMu.Unlock()
	if damage := r.Store.Damage(d); damage != nil {
		reason = corruptCopyPrefix + damage.Error()
	}
	r.send(&pb.CheckpointReport{Checkpoint: c, Lost: true, Reason: reason})
}

// MarkAcked records that the servers have committed the given reports. unknown lists the reported
// content that the servers did not record.
func (r *contentReporter) MarkAcked(recorded []*pb.CheckpointReport, unknown ...*pb.Checkpoint) {
	for _, c := range unknown {
		r.acks.markUnknown(KeyFromProto(c))
	}
	for _, report := range recorded {
		// Reports of lost or rejected content have no pending acknowledgment.
		if !report.GetLost() && len(report.GetCheckpoint().GetManifestSha256()) > 0 {
			r.acks.markAcked(KeyFromProto(report.GetCheckpoint()))
		}
	}
}

// ReportOutput reports a task output to the servers. waitForAck blocks until the report is resolved
// or ctx is canceled, and reports whether the servers have acknowledged the output.
func (r *contentReporter) ReportOutput(ref checkpoint.Ref, tag string, inputs []*pb.BuildInput) (waitForAck func(ctx context.Context) bool) {
	ack := r.acks.expectAck(ref.Key)
	r.log.Info("task output stored", "output", ref.Key, "bytes", ref.Size)
	report := &pb.CheckpointReport{Checkpoint: refToProto(ref), Tag: tag, BuildInputs: inputs}
	if m, err := r.Store.Manifest(ref.Digest); err == nil { // otherwise the servers compare only the digest
		report.FilesSha256 = manifestToStat(m).FilesSha256
	}
	r.send(report)
	return ack.wait
}

// WaitForAck blocks until the report for key is resolved or ctx is canceled. It returns immediately
// if the node has not reported key.
func (r *contentReporter) WaitForAck(ctx context.Context, key checkpoint.Key) { r.acks.wait(ctx, key) }

// ReportFallback tells the user that a task stores single entries instead of its directory.
func (r *contentReporter) ReportFallback(key checkpoint.Key, reason string) {
	r.ReportRejected(key, "directory", reason+", so llmos stores only single checkpoints of this task and not the files next to them")
}

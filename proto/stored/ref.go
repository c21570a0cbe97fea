// Package stored identifies the content that the cluster keeps on its nodes.
//
// The agent protocol describes all content with a pb.Checkpoint, also artifact versions. The servers
// use a Ref instead, and convert it only when they send or receive a message.
package stored

import (
	"fmt"

	pb "llmos/proto/llmos/v1"
)

// Key identifies a record of the replicated state. It has the fields of either a checkpoint part or an
// artifact version.
type Key struct {
	JobID    string
	Epoch    uint64
	Step     int64
	Rank     int32
	Revision uint32

	Artifact string
	Version  uint64
}

// Ref refers to stored content. One artifact version can have different kinds in different tasks, so
// compare keys to find out whether two references name the same record.
type Ref struct {
	Kind pb.ArtifactKind // how a task uses the version; see Needs
	Key
	Digest string // SHA-256 of the manifest, as raw bytes
}

// PartKey returns the key of a checkpoint part.
func PartKey(part *pb.Checkpoint) Key {
	return Key{JobID: part.GetJobId(), Epoch: part.GetEpoch(), Step: part.GetStep(), Rank: part.GetRank(), Revision: part.GetRevision()}
}

// VersionKey returns the key of an artifact version.
func VersionKey(v *pb.ArtifactVersion) Key {
	return Key{Artifact: v.GetArtifact(), Version: v.GetVersion()}
}

// IsPart reports whether k identifies a checkpoint part.
func (k Key) IsPart() bool { return k.Artifact == "" }

// KeyFromWire returns the key of the content that a holding describes.
func KeyFromWire(c *pb.Checkpoint) Key {
	if c.GetArtifact() == "" {
		return PartKey(c)
	}
	return Key{Artifact: c.Artifact, Version: c.Epoch}
}

// Wire returns k in the form of the agent protocol, which keeps a version number in the field epoch.
func (k Key) Wire() *pb.Checkpoint {
	if k.IsPart() {
		return &pb.Checkpoint{JobId: k.JobID, Epoch: k.Epoch, Step: k.Step, Rank: k.Rank, Revision: k.Revision}
	}
	return &pb.Checkpoint{Artifact: k.Artifact, Epoch: k.Version}
}

// FromWire returns a reference to the content that a holding describes, without a kind.
func FromWire(c *pb.Checkpoint) Ref {
	return Ref{Key: KeyFromWire(c), Digest: string(c.GetManifestSha256())}
}

// String describes the content for users.
func (r Ref) String() string {
	if r.IsPart() {
		return fmt.Sprintf("the checkpoint of step %d", r.Step)
	}
	switch r.Kind {
	case Volume:
		return fmt.Sprintf("version %d of a volume", r.Version)
	case Weights:
		return fmt.Sprintf("the weights %s@%d", r.Artifact, r.Version)
	case Code:
		return "the job's code"
	case Environment:
		return "the job's environment"
	case WrittenFiles:
		return "the files of an earlier attempt"
	}
	return fmt.Sprintf("artifact %s@%d", r.Artifact, r.Version)
}

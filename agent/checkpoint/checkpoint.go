// Package checkpoint detects finished checkpoints in a task's directory and stores them on the
// node.
//
// [TreeTracker] follows the whole directory of a job that sets checkpoint.path. For other jobs,
// [ScanDir] and [IsFinished] detect single checkpoints. [Store] indexes content from transport/chunk by
// job, attempt, step and rank. [MemoryTier] holds one Store per job in a tmpfs. The servers decide
// retention, access and placement, and package content applies their decisions.
package checkpoint

import (
	"encoding/base64"
	"fmt"

	"llmos/transport/chunk"
)

// Digest identifies the entire content of a checkpoint.
type Digest = chunk.Digest

// ParseDigest converts raw bytes to a Digest.
func ParseDigest(b []byte) (Digest, error) { return chunk.DigestFromBytes(b) }

// Key identifies a checkpoint by job, attempt, step and rank. Artifacts use the same store and set
// Artifact. For an artifact version, Job is empty and Epoch is the version number. With both
// Artifact and Job set, the key identifies a task output that is to become a new version.
type Key struct {
	Artifact string `json:"artifact,omitempty"`

	Job   string `json:"job"`
	Epoch uint64 `json:"epoch"`
	Step  int64  `json:"step"`
	Rank  int32  `json:"rank"`

	Revision uint32 `json:"revision,omitempty"` // number of earlier saves of the step by the same task; for a tree, the task's count of parts
}

// String returns a description such as "step 1200 of rank 0 of train-1".
func (k Key) String() string {
	switch {
	case k.Revision > 0:
		return fmt.Sprintf("save %d of step %d of rank %d of %s", k.Revision+1, k.Step, k.Rank, k.Job)
	case k.Artifact == "":
		return fmt.Sprintf("step %d of rank %d of %s", k.Step, k.Rank, k.Job)
	case k.Job == "":
		return fmt.Sprintf("version %d of artifact %s", k.Epoch, k.Artifact)
	}
	return fmt.Sprintf("artifact %s of rank %d of attempt %d of %s", k.Artifact, k.Rank, k.Epoch, k.Job)
}

// Ref associates a Key with content. Several Refs may refer to the same content.
type Ref struct {
	Key
	Name    string `json:"name"` // base name of the file or directory
	Digest  Digest `json:"-"`
	Size    int64  `json:"size"`
	Files   int    `json:"files"`
	SavedMS int64  `json:"saved_ms"`

	FallbackLevel uint32 `json:"fallback_level,omitempty"` // see LevelNumbered

	Tree EncodedTree `json:"tree,omitempty"` // empty unless the content is a tree

	// A restored cluster needs these fields to adopt the content. Earlier releases did not store them.
	WorldSize  int32      `json:"world_size,omitempty"` // number of tasks of the attempt that saved the checkpoint
	Provenance Provenance `json:"provenance,omitzero"`
	Proof      string     `json:"proof,omitempty"` // pb.Checkpoint.proof in hexadecimal
}

// EncodedTree is a pb.CheckpointTree in its wire format.
type EncodedTree string

// MarshalText returns the tree in base64.
func (t EncodedTree) MarshalText() ([]byte, error) {
	return base64.StdEncoding.AppendEncode(nil, []byte(t)), nil
}

// UnmarshalText parses the result of MarshalText.
func (t *EncodedTree) UnmarshalText(text []byte) error {
	raw, err := base64.StdEncoding.AppendDecode(nil, text)
	*t = EncodedTree(raw)
	return err
}

// Provenance holds the ownership of an artifact version, as the servers last listed it.
type Provenance struct {
	Generation uint64 `json:"generation"` // the cluster's generation; 0 means that the provenance is unknown
	Owner      string `json:"owner"`
	Queue      string `json:"queue"`
	User       string `json:"user"`
	Source     string `json:"source"`
	Copies     int32  `json:"copies"`
	Volume     string `json:"volume,omitempty"`  // a pb.VolumeProvenance in hexadecimal
	Purpose    string `json:"purpose,omitempty"` // a pb.ArtifactPurpose in hexadecimal
}

// These errors are aliases of errors in package chunk. Test for them with errors.Is.
var (
	ErrRejected = chunk.ErrUnsupportedSource // the saved files cannot be stored
	ErrChanged  = chunk.ErrSourceChanged
	ErrCorrupt  = chunk.ErrCorrupt
	ErrNotFound = chunk.ErrNotFound
	ErrNoSpace  = chunk.ErrNoSpace
)

package state

import (
	pb "llmos/proto/llmos/v1"
	"llmos/proto/stored"
)

// ArtifactReader is implemented by State and Txn.
type ArtifactReader interface {
	Job(id string) *pb.Job
	Artifact(name string) *pb.Artifact
	ArtifactVersion(name string, version uint64) *pb.ArtifactVersion
}

// PurposeOf returns the kind and the owner of the named artifact. If there is no such artifact, PurposeOf returns
// the purpose for which llmos uses the name. The result is never nil.
func PurposeOf(r ArtifactReader, name string) *pb.ArtifactPurpose {
	a := r.Artifact(name)
	if a.GetPurpose() != nil {
		return a.Purpose
	}
	return stored.Purpose(nil, name, r.ArtifactVersion(name, a.GetNewest()))
}

package state

import (
	"bytes"

	"llmos/proto/compat"
	pb "llmos/proto/llmos/v1"
)

// This file describes managed copies: the copies of volumes and temporary inputs in the store of a queue.
// Tasks read such a copy. The store keeps the copy as long as its version has a store status.

// IsManaged reports whether v has a managed copy, or is getting one. v may be nil.
func IsManaged(v *pb.ArtifactVersion) bool {
	return v.GetStore() != nil && (v.KeepMs > 0 || v.Volume != nil)
}

// HasManagedCopy reports whether a store has a complete managed copy of v, which may be nil.
func HasManagedCopy(v *pb.ArtifactVersion) bool { return IsManaged(v) && v.Store.StoredMs > 0 }

// IsCopyOf reports whether stored has the content of v, which may be nil.
func IsCopyOf(stored *pb.StoredVersion, v *pb.ArtifactVersion) bool {
	return v != nil && len(stored.Parts) == 1 && bytes.Equal(stored.Parts[0].GetManifestSha256(), v.ManifestSha256)
}

// ManagedScope selects the managed copies of an artifact in a store. An empty name selects all artifacts.
func (s *State) ManagedScope(location, artifact string) *pb.StoredVersion {
	managed := &pb.ManagedCopy{ClusterId: s.Cluster().GetClusterId(), Generation: compat.ClusterGeneration(s.Cluster()).String()}
	return &pb.StoredVersion{Location: location, Artifact: artifact, Managed: managed}
}

// IsFromThisGeneration reports whether the cluster has recorded a managed copy since its last restore.
func (s *State) IsFromThisGeneration(stored *pb.StoredVersion) bool {
	return stored.Managed.GetGeneration() == compat.ClusterGeneration(s.Cluster()).String()
}

// ManagedCopy describes the managed copy of v in the store of a queue.
func (s *State) ManagedCopy(v *pb.ArtifactVersion, location, queue string) *pb.StoredVersion {
	stored := s.ManagedScope(location, v.Artifact)
	stored.Queue = queue
	stored.Number = int64(v.Version)
	stored.TimeMs = v.CreatedMs
	stored.Parts = []*pb.StoredPart{{Name: v.ContentName, ManifestSha256: v.ManifestSha256, SizeBytes: v.SizeBytes, Files: v.Files}}
	stored.Managed.Volume = s.VolumeProvenance(v)
	return stored
}

// VolumeProvenance returns what a restored cluster needs to adopt a version, or nil if v belongs to no volume.
func (s *State) VolumeProvenance(v *pb.ArtifactVersion) *pb.VolumeProvenance {
	if v.Volume == nil {
		return nil
	}
	volume := s.Volume(PurposeOf(s, v.Artifact).VolumeId)
	return &pb.VolumeProvenance{Definition: volume.GetDefinition(), State: AdoptableVolumeState(v.Volume)}
}

// AdoptableVolumeState returns the fields of s that a restored cluster needs. s may be nil.
func AdoptableVolumeState(s *pb.VolumeState) *pb.VolumeState {
	if s == nil {
		return nil
	}
	return &pb.VolumeState{
		Lease:      s.Lease,
		Sequence:   s.Sequence,
		InUse:      s.InUse,
		Unclean:    s.Unclean,
		SetAside:   s.SetAside,
		UsedBytes:  s.UsedBytes,
		AddedBytes: s.AddedBytes,
		CrashedMs:  s.CrashedMs,
	}
}

package replication

import (
	"slices"

	"llmos/fsm/state"
	"llmos/proto/compat"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/stored"
)

// This file converts the content reports of agents to commands, and interprets the results.

// ReportCommand converts a report to a command. A report publishes a task's output or the files of a volume,
// or records that the node has stored or lost a copy.
func ReportCommand(node string, r *pb.CheckpointReport) *pb.Command {
	k := r.Checkpoint
	key := stored.KeyFromWire(k)
	switch {
	case r.Volume != nil:
		return volumeCommand(node, r)
	case key.IsPart() && r.Lost:
		lose := &pb.LoseCheckpoint{NodeId: node, Checkpoint: k, Reason: r.Reason}
		return &pb.Command{Op: &pb.Command_LoseCheckpoint{LoseCheckpoint: lose}}
	case key.IsPart():
		register := &pb.RegisterCheckpoint{NodeId: node, Checkpoint: k, InMemory: r.InMemory}
		return &pb.Command{Op: &pb.Command_RegisterCheckpoint{RegisterCheckpoint: register}}
	case k.JobId != "" && !r.Lost: // an output has no version number yet, so its epoch is the task's
		output := &pb.ArtifactVersion{
			Artifact:       k.Artifact,
			ManifestSha256: k.ManifestSha256,
			ContentName:    k.Name,
			SizeBytes:      k.SizeBytes,
			Files:          k.Files,
			JobId:          k.JobId,
			Epoch:          k.Epoch,
			Rank:           k.Rank,
			BuildInputs:    r.BuildInputs,
			FilesSha256:    r.FilesSha256,
		}
		publish := &pb.PublishArtifact{NodeId: node, Tag: r.Tag, Version: output}
		return &pb.Command{Op: &pb.Command_PublishArtifact{PublishArtifact: publish}}
	}
	hold := &pb.HoldArtifact{NodeId: node, Artifact: key.Artifact, Version: key.Version, ManifestSha256: k.ManifestSha256, Lost: r.Lost, Reason: r.Reason}
	if k.Provenance != nil && !r.Lost {
		hold.Provenance = k.Provenance
		hold.Content = &pb.ArtifactVersion{ContentName: k.Name, SizeBytes: k.SizeBytes, Files: k.Files, CreatedMs: k.SavedMs}
	}
	return &pb.Command{Op: &pb.Command_HoldArtifact{HoldArtifact: hold}}
}

func volumeCommand(node string, r *pb.CheckpointReport) *pb.Command {
	report := &pb.ReportVolume{NodeId: node, Report: r.Volume}
	if k := r.Checkpoint; len(k.ManifestSha256) > 0 {
		report.Content = &pb.ArtifactVersion{ManifestSha256: k.ManifestSha256, ContentName: k.Name, SizeBytes: k.SizeBytes, Files: k.Files}
	}
	return &pb.Command{Op: &pb.Command_ReportVolume{ReportVolume: report}}
}

// FindUnknownContent returns the reported content that the node must quarantine instead of deleting.
// results holds the state machine's result for each report.
func FindUnknownContent(content *state.ContentIndex, reports []*pb.CheckpointReport, results []*pb.Result) (unknown []*pb.Checkpoint) {
	for i, r := range reports {
		if k := r.Checkpoint; results[i].GetFault() != nil && !r.Lost && len(k.ManifestSha256) > 0 && !IsObsolete(content, k) {
			unknown = append(unknown, k)
		}
	}
	return unknown
}

// IsObsolete reports whether a node can delete content that the state machine refused to record. A
// checkpoint is obsolete if its job has expired or has a usable step that is at least as advanced. A
// missing job does not count as expired if a restore may have lost the job.
func IsObsolete(content *state.ContentIndex, k *pb.Checkpoint) bool {
	st := content.State()
	if k.Artifact != "" {
		// llmos pull gets the original files from the node, unless a restore has lost the task.
		isWritten := k.JobId != "" && state.PurposeOf(st, k.Artifact).Kind == stored.WrittenFiles
		return isWritten && !compat.ClusterGeneration(st.Cluster()).IsEarlierEpoch(k.Epoch)
	}
	if st.Job(k.JobId) == nil {
		return !compat.ClusterGeneration(st.Cluster()).IsEarlierEpoch(k.Epoch)
	}
	return slices.ContainsFunc(content.SavedSteps(k.JobId), func(s state.SavedStep) bool {
		level := s.Main().FallbackLevel
		return s.Usable && (level < k.FallbackLevel || level == k.FallbackLevel && s.Step >= k.Step)
	})
}

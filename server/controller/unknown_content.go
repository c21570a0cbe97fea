package controller

import (
	"slices"

	"llmos/fsm/state"
	"llmos/proto/compat"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/taskconventions"
)

// findUnknownContent returns the reported content that the node must quarantine instead of deleting.
// results holds the state machine's result for each report.
func findUnknownContent(st *state.State, reports []*pb.CheckpointReport, results []*pb.Result) (unknown []*pb.Checkpoint) {
	for i, r := range reports {
		if k := r.Checkpoint; results[i].GetFault() != nil && !r.Lost && len(k.ManifestSha256) > 0 && !isObsolete(st, k) {
			unknown = append(unknown, k)
		}
	}
	return unknown
}

// isObsolete reports whether a node can delete content that the state machine refused to record. A
// checkpoint is obsolete if its job has expired or has a usable step that is at least as advanced. A
// missing job does not count as expired if a restore may have lost the job.
func isObsolete(st *state.State, k *pb.Checkpoint) bool {
	if k.Artifact != "" {
		// llmos pull gets the original files from the node, unless a restore has lost the task.
		isWritten := k.JobId != "" && taskconventions.IsWrittenFilesArtifact(k.Artifact)
		return isWritten && !compat.ClusterGeneration(st.Cluster()).IsEarlierEpoch(k.Epoch)
	}
	if st.Job(k.JobId) == nil {
		return !compat.ClusterGeneration(st.Cluster()).IsEarlierEpoch(k.Epoch)
	}
	return slices.ContainsFunc(st.SavedSteps(k.JobId), func(s state.SavedStep) bool {
		level := s.Main().FallbackLevel
		return s.Usable && (level < k.FallbackLevel || level == k.FallbackLevel && s.Step >= k.Step)
	})
}

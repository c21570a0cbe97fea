package fsm

import (
	"cmp"
	"slices"

	"google.golang.org/protobuf/proto"

	"llmos/fsm/state"
	"llmos/fsm/stateversion"
	pb "llmos/proto/llmos/v1"
)

// This file records the copies of checkpoints and artifact versions in stores outside the cluster.

// recordUpload records the result of an upload. The error of an output is also recorded in its job.
func (a *applier) recordUpload(c *pb.RecordUpload) *pb.Fault {
	v, failure := c.GetVersion(), truncateText(c.Error)
	if !a.txn.Supports(stateversion.Stores) {
		return conflictError("upgrade every server, then run: llmos upgrade finish", "the cluster's state version does not support stores yet")
	}
	if f := checkStoredVersion(v); f != nil {
		return f
	}
	if v.Managed != nil && a.txn.Supports(stateversion.ManagedCopies) {
		return a.recordManagedCopy(c)
	}
	if v.Order != nil && !a.txn.Supports(stateversion.SaveOrder) {
		v = proto.CloneOf(v)
		v.Order = nil
	}
	jobID := v.JobId
	if v.Artifact != "" {
		old := a.txn.ArtifactVersion(v.Artifact, uint64(v.Number))
		if old.GetStore() == nil {
			return nil // the version was removed during the upload
		}
		next := state.CopyArtifactVersion(old)
		next.Store = &pb.ArtifactStoreStatus{Location: old.Store.Location, Queue: old.Store.Queue, Error: failure}
		if failure == "" {
			next.Store.Location, next.Store.StoredMs = v.Location, a.txn.TimeMS()
		}
		a.txn.PutArtifactVersion(next)
		jobID = old.JobId
	}
	return a.changeStoreStatus(jobID, func(s *pb.JobStoreStatus) {
		if s.Error = failure; failure == "" && v.Artifact == "" {
			s.Newest = v
		}
	})
}

func checkStoredVersion(v *pb.StoredVersion) *pb.Fault {
	invalidPart := func(p *pb.StoredPart) bool {
		return checkCheckpoint(&pb.Checkpoint{ManifestSha256: p.GetManifestSha256(), Step: v.Number, Rank: p.GetRank(), SizeBytes: p.GetSizeBytes(), Files: p.GetFiles(), Name: p.GetName()}) != nil
	}
	if len(v.GetParts()) == 0 || len(v.Parts) > maxTasks || proto.Size(v) > maxSpecBytes || slices.ContainsFunc(v.Parts, invalidPart) {
		return invalidFieldError("version", "the description of the stored version is invalid")
	}
	return nil
}

// changeStoreStatus applies change to a copy of the job's store status, if the job exists.
func (a *applier) changeStoreStatus(jobID string, change func(*pb.JobStoreStatus)) *pb.Fault {
	job := a.txn.Job(jobID)
	if job == nil {
		return nil
	}
	next := state.CopyJob(job)
	next.Store = state.CopyJobStoreStatus(job.Store)
	change(next.Store)
	return a.txn.PutJob(next)
}

// startFromStore makes a new job start from the checkpoint v of another job.
func (a *applier) startFromStore(jobID string, v *pb.StoredVersion) *pb.Fault {
	if v == nil {
		return nil
	}
	if f := checkStoredVersion(v); f != nil {
		return f
	}
	v = proto.CloneOf(v)
	v.Epoch = 0
	v.Order = nil
	v.ArrayJobId = ""
	return a.changeStoreStatus(jobID, func(s *pb.JobStoreStatus) { s.Newest = v })
}

// storedResume returns the stored checkpoint that a job's next attempt loads instead of local, or nil.
// local is the newest checkpoint on reachable nodes, or nil. A store that is failing is the last resort.
func (a *applier) storedResume(job *pb.Job, local *state.SavedStep) *pb.StoredVersion {
	isNewer := state.IsStoredNewer
	if !a.txn.Supports(stateversion.CheckpointTrees) {
		isNewer = state.IsStoredNewerBeforeTrees
	}
	if newest := job.Store.GetNewest(); isNewer(newest, local) && (local == nil || job.Store.Error == "") {
		return newest
	}
	return nil
}

// newArtifactStoreStatus returns the store status of a new version, or nil if the version is not copied
// to a store. queue is the queue that publishes the version.
func (a *applier) newArtifactStoreStatus(v *pb.ArtifactVersion, queue string) *pb.ArtifactStoreStatus {
	own := a.txn.Job(v.JobId).GetSpec().GetStore()
	if !a.txn.Supports(stateversion.Stores) || v.KeepMs > 0 || cmp.Or(own, state.RulesForQueue(a.txn, queue).Store) == "" {
		return nil
	}
	return &pb.ArtifactStoreStatus{Location: own, Queue: queue}
}

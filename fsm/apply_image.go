package fsm

import (
	"bytes"
	"cmp"
	"slices"

	"google.golang.org/protobuf/proto"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/stored"
	"llmos/proto/taskconventions"
)

// This file records the container images that nodes have imported.

const (
	imageKeepMS = 7 * 24 * 3600 * 1000
	// maxUnusedImages limits the unused versions of one artifact, because a team can rebuild a large image many times a day.
	maxUnusedImages = 4
	// failedImportExitCode is also the code of a task whose container runtime cannot pull the image.
	failedImportExitCode = 125
)

// recordImage stores the result of an import, and updates the jobs that still wait for it.
func (a *applier) recordImage(c *pb.RecordImage) *pb.Fault {
	result := &pb.PinnedImage{Name: c.Name, ImportProblem: truncateText(c.Problem)}
	if hasImages := len(c.Images) > 0; hasImages == (c.Problem != "") {
		return invalidFieldError("images", "the result of an import must have either images or a problem")
	}
	for _, image := range c.Images {
		v, f := a.storeImage(c, image)
		if f != nil {
			return f
		}
		result.Image = &pb.FoundImage{Reference: v.Image.Reference}
		result.Contents = append(result.Contents, &pb.ArtifactRef{Name: v.Artifact, Version: v.Version, ManifestSha256: v.ManifestSha256})
		result.Architectures = append(result.Architectures, v.Image.Architecture)
	}
	for _, id := range c.JobIds {
		if f := a.giveImageToJob(a.txn.Job(id), result, c.FailsJobs); f != nil {
			return f
		}
	}
	if len(result.Contents) > 0 {
		a.deleteOldImages(result.Contents)
	}
	return nil
}

func (a *applier) giveImageToJob(job *pb.Job, result *pb.PinnedImage, mustFail bool) *pb.Fault {
	usesImage := func(r *pb.RoleSpec) bool { return r.Image == result.Name }
	if job == nil || state.IsParentJob(job) || state.IsJobFinished(job.State) {
		return nil
	}
	isForStep := job.Spec.Slurm != nil && len(result.Contents) > 0 && job.Spec.Roles[0].Image == ""
	if !isForStep && (job.State != pb.JobState_JOB_STATE_PENDING || !slices.ContainsFunc(job.Spec.Roles, usesImage)) {
		return nil
	}
	if mustFail {
		why := newEndCause(pb.EndKind_END_KIND_START_FAILED, result.ImportProblem)
		return a.finishJob(state.CopyJob(job), pb.JobState_JOB_STATE_FAILED, failedImportExitCode, why)
	}
	record := state.FindImageRecord(a.txn.Job, job)
	old := record.Find(result.Name)
	if old.GetImage() != nil && result.Image != nil && !stored.IsSameImage(old.Image, result.Image) {
		return nil // a container runtime has pinned another image meanwhile
	}
	next := proto.CloneOf(result)
	next.Image = cmp.Or(old.GetImage(), next.Image)
	if proto.Equal(next, old) {
		return nil
	}
	return a.putPinnedImage(record, next)
}

// storeImage returns the version with an imported image, and creates the version if the image is new.
func (a *applier) storeImage(c *pb.RecordImage, image *pb.StoredImage) (*pb.ArtifactVersion, *pb.Fault) {
	origin := image.Origin
	isValid := state.CanPinImage(&pb.FoundImage{Reference: origin.GetReference()}) && origin.Architecture != ""
	if !isValid || proto.Size(origin) > 4*maxTextBytes {
		return nil, invalidFieldError("images", "the node has reported an invalid image")
	}
	name := state.ImageArtifact(a.txn.Artifact, c.Queue, c.Confined, c.Name)
	var found *pb.ArtifactVersion
	for _, old := range a.txn.ArtifactVersions(name) {
		if bytes.Equal(old.ManifestSha256, image.ManifestSha256) {
			found = old
		} else if old.Image.GetName() == origin.Name && old.Image.GetArchitecture() == origin.Architecture && old.Image != nil {
			moved := proto.CloneOf(old)
			moved.Image.Name = ""
			a.txn.PutArtifactVersion(moved)
		}
	}
	if image.IsOnNode && a.txn.Node(c.NodeId) == nil || !image.IsOnNode && found == nil {
		return nil, conflictError(staleDecisionHint, "the files of image %s were removed meanwhile", truncateText(c.Name))
	}
	if found == nil {
		return a.addImageVersion(name, c, image)
	}
	if !proto.Equal(found.Image, origin) {
		found = state.CopyArtifactVersion(found)
		found.Image = origin
		a.txn.PutArtifactVersion(found)
	}
	if image.IsOnNode {
		a.addArtifactHolder(found, c.NodeId)
	}
	a.recordUse(a.txn.ArtifactVersion(name, found.Version))
	return found, nil
}

func (a *applier) addImageVersion(name string, c *pb.RecordImage, image *pb.StoredImage) (*pb.ArtifactVersion, *pb.Fault) {
	artifact := &pb.Artifact{Name: name, Queue: c.Queue, CreatedMs: a.txn.TimeMS(), Purpose: &pb.ArtifactPurpose{Kind: stored.Image}}
	if existing := a.txn.Artifact(name); existing != nil {
		artifact = state.CopyArtifact(existing)
	} else if a.txn.ArtifactCount() >= maxArtifacts {
		return nil, limitError("remove unused data with llmos data rm", "the cluster has reached the limit of %d artifacts", maxArtifacts)
	}
	v := &pb.ArtifactVersion{Artifact: name, ManifestSha256: image.ManifestSha256, ContentName: taskconventions.ImageContentName,
		SizeBytes: image.SizeBytes, Files: min(image.Files, maxCheckpointFiles), NodeIds: []string{c.NodeId}, CreatedMs: a.txn.TimeMS(),
		Source: a.txn.Textf("%s for %s", image.Origin.Reference, image.Origin.Architecture), Image: image.Origin}
	if f := checkPublishedVersion(v, &pb.PublishArtifact{AsQueue: c.Queue}); f != nil {
		return nil, f
	}
	artifact.Made = a.nextArtifactVersion(artifact)
	artifact.Newest = artifact.Made
	v.Version = artifact.Made
	a.setRetention(v, imageKeepMS)
	a.txn.PutArtifact(artifact)
	a.txn.PutArtifactVersion(v)
	return v, nil
}

// deleteOldImages deletes the least recently used versions beyond maxUnusedImages. current are versions of one artifact.
func (a *applier) deleteOldImages(current []*pb.ArtifactRef) {
	artifact := a.txn.Artifact(current[0].Name)
	unused := slices.DeleteFunc(a.txn.ArtifactVersions(artifact.Name), func(v *pb.ArtifactVersion) bool {
		isCurrent := slices.ContainsFunc(current, func(ref *pb.ArtifactRef) bool { return ref.Version == v.Version })
		return isCurrent || a.retentionReason(artifact, v) != ""
	})
	slices.SortStableFunc(unused, func(x, y *pb.ArtifactVersion) int { return cmp.Compare(x.UsedMs, y.UsedMs) })
	for _, v := range unused[:max(len(unused)-maxUnusedImages, 0)] {
		a.txn.DeleteArtifactVersion(v)
		a.updateArtifactAfterRemoval(v)
	}
}

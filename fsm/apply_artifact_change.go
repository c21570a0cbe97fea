package fsm

import (
	"cmp"
	"slices"
	"strings"

	"llmos/fsm/access"
	"llmos/fsm/state"
	"llmos/fsm/stateversion"
	"llmos/proto/arrayoutput"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/stored"
)

// changeArtifact updates the tags and queue of an artifact, and the replica count and pin of the
// referenced record.
func (a *applier) changeArtifact(c *pb.ChangeArtifact, r *pb.Result) *pb.Fault {
	if len(c.Tags)+len(c.DropTags) > maxTagChanges {
		return limitError("change fewer tags per request", "the request changes %d tags; the limit is %d", len(c.Tags)+len(c.DropTags), maxTagChanges)
	}
	v, f := a.resolveArtifactRef(c.GetArtifact(), actor{user: c.User, queue: queueOrDefault(c.AsQueue)})
	if f != nil {
		return f
	}
	record := a.recordOf(v)
	artifact := state.CopyArtifact(a.txn.Artifact(v.Artifact))
	for _, tag := range c.Tags {
		if f := checkTag(tag); f != nil {
			return f
		}
		if f := setTag(artifact, tag, record[len(record)-1].Version); f != nil {
			return f
		}
	}
	for _, tag := range c.DropTags {
		if state.TaggedVersion(artifact, tag) == 0 {
			return a.tagNotFoundError(artifact.Name, tag)
		}
		artifact.Tags = slices.DeleteFunc(slices.Clone(artifact.Tags), func(t *pb.ArtifactTag) bool { return t.Name == tag })
	}
	if c.Scope != nil {
		if q := c.Scope.Queue; q != "" && a.txn.Queue(q) == nil {
			return withField(state.NewFault(pb.ErrorKind_ERROR_KIND_NOT_FOUND, "to list the queues, run: llmos queue ls", "there is no queue %q", truncateText(q)), "queue")
		}
		if f := cmp.Or(a.checkNotWeightsName(artifact.Name), a.checkArtifactMove(artifact.Name, c.Scope.Queue)); f != nil {
			return f
		}
		artifact.Queue = c.Scope.Queue
	}
	if c.Copies < 0 || c.Copies > maxVersionReplicas {
		return invalidFieldError("copies", "invalid number of copies %d: must be from 1 to %d", c.Copies, maxVersionReplicas)
	}
	a.changeRecord(record, func(next *pb.ArtifactVersion) {
		next.Copies = cmp.Or(c.Copies, next.Copies)
		if c.Pin != nil {
			next.Pin = &pb.ArtifactPin{User: c.User, TimeMs: a.txn.TimeMS(), Reason: truncateText(c.Pin.Reason)}
		} else if c.Unpin {
			next.Pin = nil
		}
	})
	a.txn.PutArtifact(artifact)
	r.Version = v.Version
	return nil
}

// removeArtifact deletes one version, the record that has a tag, or the whole artifact. Nodes delete the files
// after they receive the update.
func (a *applier) removeArtifact(c *pb.RemoveArtifact, r *pb.Result) *pb.Fault {
	v, f := a.resolveArtifactRef(c.GetArtifact(), actor{user: c.User, queue: queueOrDefault(c.AsQueue)})
	if f != nil {
		return f
	}
	removed := []*pb.ArtifactVersion{v}
	if c.All {
		removed = a.txn.ArtifactVersions(v.Artifact)
	} else if arrayoutput.IsNamedBy(c.Artifact, v) {
		removed = a.recordOf(v)
	}
	for _, one := range removed {
		if why := a.inUseReason(one); why != "" {
			return conflictError("unpin the version with llmos data unpin, or wait until the job has finished", "version %d of artifact %s cannot be removed: %s", one.Version, one.Artifact, why)
		}
	}
	for _, one := range removed {
		a.txn.DeleteArtifactVersion(one)
	}
	what := a.formatRemovedVersions(removed, c.All)
	a.txn.ReplaceEvent(&pb.Event{Kind: "artifact.removed", Message: a.txn.Textf("%s removed%s", what, a.txn.ByUserSuffix(c.User))})
	if !c.All {
		r.Version = v.Version
	}
	a.updateArtifactAfterRemoval(v)
	return nil
}

// updateArtifactAfterRemoval updates the newest version and the tags of the artifact from which v,
// or v's whole record, was deleted. It deletes an artifact that has no versions left.
func (a *applier) updateArtifactAfterRemoval(v *pb.ArtifactVersion) {
	left := a.txn.ArtifactVersions(v.Artifact)
	if len(left) == 0 {
		if a.txn.Supports(stateversion.LastingNumbers) && a.canNumbersRestart(v) {
			a.txn.RecordDeletedArtifact(a.txn.Artifact(v.Artifact))
		}
		a.txn.DeleteArtifact(v.Artifact)
		return
	}
	artifact := state.CopyArtifact(a.txn.Artifact(v.Artifact))
	artifact.Newest = left[len(left)-1].Version
	tags := artifact.Tags
	artifact.Tags = nil
	for _, tag := range tags {
		if a.txn.ArtifactVersion(v.Artifact, tag.Version) != nil {
			artifact.Tags = append(artifact.Tags, tag)
		} else if rest := a.recordOf(v); len(rest) > 0 && rest[0] != v { // the other indices keep the tag
			artifact.Tags = append(artifact.Tags, &pb.ArtifactTag{Name: tag.Name, Version: rest[len(rest)-1].Version})
		}
	}
	a.txn.PutArtifact(artifact)
}

// canNumbersRestart reports whether the deletion of v, the last version of an artifact, could lead to a
// repeated number. A volume has its own counter, and the name of written files belongs to one job. Records
// for those many names would crowd out the names that users choose.
func (a *applier) canNumbersRestart(v *pb.ArtifactVersion) bool {
	if !a.hasKind(v.Artifact, stored.WrittenFiles) {
		return !a.hasKind(v.Artifact, stored.Volume)
	}
	job := a.txn.Job(v.JobId)
	return job != nil && !state.IsJobFinished(job.State) && v.Artifact == state.WrittenFilesArtifact(job, v.Rank)
}

func (a *applier) formatRemovedVersions(all []*pb.ArtifactVersion, isWholeArtifact bool) string {
	if len(all) == 1 {
		return a.txn.Textf("version %d of artifact %s was", all[0].Version, all[0].Artifact)
	}
	if !isWholeArtifact {
		return a.txn.Textf("the output of job array %s in artifact %s was", arrayoutput.ID(all[0]), all[0].Artifact)
	}
	return a.txn.Textf("artifact %s and its %d versions were", all[0].Artifact, len(all))
}

// isArtifactHidden reports whether an error must not reveal an artifact, its queue or its owner to the
// actor.
func (a *applier) isArtifactHidden(artifact *pb.Artifact, by actor) bool {
	return a.txn.Supports(stateversion.HiddenArtifacts) && !state.IsQueueWithin(by.queue, artifact.Queue) && !access.CanListArtifact(a.rightsOf(by), artifact)
}

// resolveArtifactRef returns the version that ref refers to, or an error if the version does not
// exist or the actor has no access.
func (a *applier) resolveArtifactRef(ref *pb.ArtifactRef, who actor) (*pb.ArtifactVersion, *pb.Fault) {
	if f := state.CheckArtifactRef(ref); f != nil {
		return nil, f
	}
	artifact := a.txn.Artifact(ref.Name)
	if artifact == nil || a.isArtifactHidden(artifact, who) || a.hasKind(ref.Name, stored.Volume) || a.hasKind(ref.Name, stored.Rounds) {
		return nil, a.storableError(pb.ErrorKind_ERROR_KIND_NOT_FOUND, "to list the artifacts, run: llmos data ls; to create one, run: llmos data push PATH NAME", "there is no artifact %q", ref.Name)
	}
	if f := a.checkArtifactAccess(artifact, who); f != nil {
		return nil, f
	}
	if v := a.txn.FindArtifactVersion(ref); v != nil {
		return v, nil
	}
	if ref.Tag != "" && state.TaggedVersion(artifact, ref.Tag) == 0 {
		return nil, a.tagNotFoundError(ref.Name, ref.Tag)
	}
	what := a.txn.Textf("version %d", ref.Version)
	if ref.Version == 0 {
		what = a.txn.Textf("unique version with the digest prefix %x", ref.ManifestSha256)
	}
	return nil, a.storableError(pb.ErrorKind_ERROR_KIND_NOT_FOUND, "to list the versions, run: llmos data ls "+ref.Name, "artifact %s has no %s", ref.Name, what)
}

func (a *applier) tagNotFoundError(name, tag string) *pb.Fault {
	return a.storableError(pb.ErrorKind_ERROR_KIND_NOT_FOUND, "to list the tags, run: llmos data ls "+name, "artifact %s has no tag %q", name, truncateText(tag))
}

func checkTag(tag string) *pb.Fault {
	if !state.IsValidTag(tag) {
		return invalidFieldError("tag", "invalid tag %q", truncateText(tag))
	}
	return nil
}

// checkPublishedVersion validates the fields of a PublishArtifact command.
func checkPublishedVersion(v *pb.ArtifactVersion, c *pb.PublishArtifact) *pb.Fault {
	switch {
	case !state.IsValidArtifactName(v.GetArtifact()):
		return invalidFieldError("artifact", "invalid artifact name %q", truncateText(v.GetArtifact()))
	case len(v.ManifestSha256) != manifestDigestBytes:
		return invalidFieldError("manifest_sha256", "the digest must be %d bytes long, not %d", manifestDigestBytes, len(v.ManifestSha256))
	case !isValidQuantity(v.SizeBytes):
		return invalidFieldError("size_bytes", "invalid size of %d bytes", v.SizeBytes)
	case v.Files < 0 || v.Files > maxCheckpointFiles:
		return invalidFieldError("files", "invalid number of files %d: must be from 0 to %d", v.Files, maxCheckpointFiles)
	case v.ContentName == "" || len(v.ContentName) > maxContentNameBytes || strings.Contains(v.ContentName, "/"):
		return invalidFieldError("content_name", "invalid file or directory name %q", truncateText(v.ContentName))
	case len(v.Source) > maxTextBytes:
		return invalidFieldError("source", "the source is %d bytes long; the limit is %d", len(v.Source), maxTextBytes)
	case v.Copies < 0 || v.Copies > maxVersionReplicas:
		return invalidFieldError("copies", "invalid number of copies %d: must be from 1 to %d", v.Copies, maxVersionReplicas)
	case len(c.User) > state.MaxIDBytes || c.AsQueue != "" && !state.IsValidID(c.AsQueue):
		return invalidFieldError("user", "invalid user %q or queue %q", truncateText(c.User), truncateText(c.AsQueue))
	case c.Tag != "":
		return checkTag(c.Tag)
	}
	return nil
}

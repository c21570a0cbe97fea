package fsm

import (
	"fmt"
	"slices"
	"strings"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
)

// changeArtifact updates the tags and queue of an artifact, and the replica count and pin of the
// referenced version.
func (a *applier) changeArtifact(c *pb.ChangeArtifact, r *pb.Result) *pb.Fault {
	if len(c.Tags)+len(c.DropTags) > maxTagChanges {
		return limitError("change them in parts", "%d tags are changed at once, at most %d", len(c.Tags)+len(c.DropTags), maxTagChanges)
	}
	v, f := a.resolveArtifactRef(c.GetArtifact(), actor{user: c.User, queue: queueOrDefault(c.AsQueue)})
	if f != nil {
		return f
	}
	artifact := state.CopyArtifact(a.txn.Artifact(v.Artifact))
	for _, tag := range c.Tags {
		if f := checkTag(tag); f != nil {
			return f
		}
		if f := setTag(artifact, tag, v.Version); f != nil {
			return f
		}
	}
	for _, tag := range c.DropTags {
		if state.TaggedVersion(artifact, tag) == 0 {
			return tagNotFoundError(artifact.Name, tag)
		}
		artifact.Tags = slices.DeleteFunc(slices.Clone(artifact.Tags), func(t *pb.ArtifactTag) bool { return t.Name == tag })
	}
	if c.Scope != nil {
		if q := c.Scope.Queue; q != "" && a.txn.Queue(q) == nil {
			return withField(state.NewFault(pb.ErrorKind_ERROR_KIND_NOT_FOUND, "llmos queue lists them", "there is no queue %q", truncateText(q)), "queue")
		}
		artifact.Queue = c.Scope.Queue
	}
	next := state.CopyArtifactVersion(v)
	switch {
	case c.Copies < 0 || c.Copies > maxVersionReplicas:
		return invalidFieldError("copies", "%d copies are not possible, 1 to %d are", c.Copies, maxVersionReplicas)
	case c.Copies > 0:
		next.Copies = c.Copies
	}
	if c.Pin != nil {
		next.Pin = &pb.ArtifactPin{User: c.User, TimeMs: a.txn.TimeMS(), Reason: truncateText(c.Pin.Reason)}
	} else if c.Unpin {
		next.Pin = nil
	}
	a.txn.PutArtifactVersion(next)
	a.txn.PutArtifact(artifact)
	r.Version = v.Version
	return nil
}

// removeArtifact deletes one version and its tags, or the whole artifact. Nodes delete the files
// after they receive the update.
func (a *applier) removeArtifact(c *pb.RemoveArtifact, r *pb.Result) *pb.Fault {
	v, f := a.resolveArtifactRef(c.GetArtifact(), actor{user: c.User, queue: queueOrDefault(c.AsQueue)})
	if f != nil {
		return f
	}
	removed := []*pb.ArtifactVersion{v}
	if c.All {
		removed = a.txn.ArtifactVersions(v.Artifact)
	}
	for _, one := range removed {
		if why := a.inUseReason(one); why != "" {
			return conflictError("llmos data unpin, or wait until the job has ended", "version %d of artifact %s cannot be removed: %s", one.Version, one.Artifact, why)
		}
	}
	for _, one := range removed {
		a.txn.DeleteArtifactVersion(one)
	}
	a.txn.ReplaceEvent(&pb.Event{Kind: "artifact.removed", Message: fmt.Sprintf("%s removed%s", formatRemovedVersions(removed), byUserSuffix(c.User))})
	if !c.All {
		r.Version = v.Version
	}
	left := a.txn.ArtifactVersions(v.Artifact)
	if len(left) == 0 {
		a.txn.DeleteArtifact(v.Artifact)
		return nil
	}
	artifact := state.CopyArtifact(a.txn.Artifact(v.Artifact))
	artifact.Newest = left[len(left)-1].Version
	artifact.Tags = slices.DeleteFunc(slices.Clone(artifact.Tags), func(t *pb.ArtifactTag) bool { return t.Version == v.Version })
	a.txn.PutArtifact(artifact)
	return nil
}

func formatRemovedVersions(all []*pb.ArtifactVersion) string {
	if len(all) == 1 {
		return fmt.Sprintf("version %d of artifact %s was", all[0].Version, all[0].Artifact)
	}
	return fmt.Sprintf("artifact %s was, with %d versions,", all[0].Artifact, len(all))
}

// resolveArtifactRef returns the version that ref refers to, or an error if the version does not
// exist or the actor has no access.
func (a *applier) resolveArtifactRef(ref *pb.ArtifactRef, who actor) (*pb.ArtifactVersion, *pb.Fault) {
	if f := state.CheckArtifactRef(ref); f != nil {
		return nil, f
	}
	artifact := a.txn.Artifact(ref.Name)
	if artifact == nil {
		return nil, state.NewFault(pb.ErrorKind_ERROR_KIND_NOT_FOUND, "llmos data ls lists them; llmos data push PATH NAME makes one", "there is no artifact %q", ref.Name)
	}
	if f := a.checkArtifactAccess(artifact, who); f != nil {
		return nil, f
	}
	if v := a.txn.FindArtifactVersion(ref); v != nil {
		return v, nil
	}
	if ref.Tag != "" && state.TaggedVersion(artifact, ref.Tag) == 0 {
		return nil, tagNotFoundError(ref.Name, ref.Tag)
	}
	what := fmt.Sprintf("version %d", ref.Version)
	if ref.Version == 0 {
		what = fmt.Sprintf("single version whose digest begins with %x", ref.ManifestSha256)
	}
	return nil, state.NewFault(pb.ErrorKind_ERROR_KIND_NOT_FOUND, "llmos data ls "+ref.Name+" lists the versions", "artifact %s has no %s", ref.Name, what)
}

func tagNotFoundError(name, tag string) *pb.Fault {
	return state.NewFault(pb.ErrorKind_ERROR_KIND_NOT_FOUND, "llmos data ls "+name+" lists the tags", "artifact %s has no tag %q", name, truncateText(tag))
}

func checkTag(tag string) *pb.Fault {
	if !state.IsValidTag(tag) {
		return invalidFieldError("tag", "%q cannot be a tag", truncateText(tag))
	}
	return nil
}

// checkPublishedVersion validates the fields of a PublishArtifact command.
func checkPublishedVersion(v *pb.ArtifactVersion, c *pb.PublishArtifact) *pb.Fault {
	switch {
	case !state.IsValidArtifactName(v.GetArtifact()):
		return invalidFieldError("artifact", "%q cannot be the name of an artifact", truncateText(v.GetArtifact()))
	case len(v.ManifestSha256) != manifestDigestBytes:
		return invalidFieldError("manifest_sha256", "a digest has %d bytes, not %d", manifestDigestBytes, len(v.ManifestSha256))
	case !isValidQuantity(v.SizeBytes):
		return invalidFieldError("size_bytes", "%d bytes are not possible", v.SizeBytes)
	case v.Files < 0 || v.Files > maxCheckpointFiles:
		return invalidFieldError("files", "%d files are not possible, at most %d", v.Files, maxCheckpointFiles)
	case v.ContentName == "" || len(v.ContentName) > maxContentNameBytes || strings.Contains(v.ContentName, "/"):
		return invalidFieldError("content_name", "%q cannot be the name of a file or folder", truncateText(v.ContentName))
	case len(v.Source) > maxTextBytes:
		return invalidFieldError("source", "the source is %d bytes long, at most %d", len(v.Source), maxTextBytes)
	case v.Copies < 0 || v.Copies > maxVersionReplicas:
		return invalidFieldError("copies", "%d copies are not possible, 1 to %d are", v.Copies, maxVersionReplicas)
	case len(c.User) > state.MaxIDBytes || c.AsQueue != "" && !state.IsValidID(c.AsQueue):
		return invalidFieldError("user", "%q in queue %q cannot be a user", truncateText(c.User), truncateText(c.AsQueue))
	case c.Tag != "":
		return checkTag(c.Tag)
	}
	return nil
}

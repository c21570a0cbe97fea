package state

import (
	"slices"
	"strings"

	pb "llmos/proto/llmos/v1"
)

func checkArtifacts(c *invariantChecker) {
	for a := range c.s.Artifacts() {
		if !IsValidArtifactName(a.Name) || a.CreatedMs > c.s.timeMS || a.ModifyIndex > c.s.index || a.Newest > a.Made {
			c.fail("artifact %q has an invalid name, version counter, creation time (%d) or modify index (%d)", a.Name, a.CreatedMs, a.ModifyIndex)
		}
		if c.s.ArtifactVersion(a.Name, a.Newest) == nil {
			c.fail("artifact %s is missing its newest version, %d", a.Name, a.Newest)
		}
		if !slices.IsSortedFunc(a.Tags, func(x, y *pb.ArtifactTag) int { return strings.Compare(x.Name, y.Name) }) {
			c.fail("the tags of artifact %s are not sorted", a.Name)
		}
		for _, tag := range a.Tags {
			if c.s.ArtifactVersion(a.Name, tag.Version) == nil || TaggedVersion(a, tag.Name) != tag.Version {
				c.fail("tag %s of artifact %s is a duplicate or refers to version %d, which does not exist", tag.Name, a.Name, tag.Version)
			}
		}
	}
	checkDeletedArtifacts(c)
	for v := range c.s.ArtifactVersions("") {
		checkArtifactVersion(c, v)
	}
	for j := range c.s.UnfinishedJobs() {
		// A service waits for the dependencies of its owner, and stops if the owner never starts.
		owner := c.s.Job(RunOwnerID(j))
		waitsForOwner := RunOwnerID(j) != "" && (owner == nil || len(owner.BlockedBy) > 0 || IsJobFinished(owner.State))
		for in := range JobInputs(j.Spec) {
			ref := in.Artifact
			if j.Spec.Cron != nil || ref.GetVersion() == 0 && (len(j.BlockedBy) > 0 || j.Spec.Array != nil || waitsForOwner) {
				continue // resolved later
			}
			if v := c.s.ArtifactVersion(ref.GetName(), ref.GetVersion()); v == nil || string(v.ManifestSha256) != string(ref.ManifestSha256) {
				c.fail("job %s has version %d of artifact %s as an input, but that version is missing or has different content", j.Id, ref.GetVersion(), ref.GetName())
			}
		}
	}
}

func checkArtifactVersion(c *invariantChecker, v *pb.ArtifactVersion) {
	a := c.s.Artifact(v.Artifact)
	if a == nil || v.Version == 0 || v.Version > a.Newest {
		c.fail("version %d of artifact %q is invalid: the newest version is %d", v.Version, v.Artifact, a.GetNewest())
	}
	if len(v.ManifestSha256) == 0 || v.SizeBytes < 0 || v.Files < 0 || v.CreatedMs > c.s.timeMS {
		c.fail("version %d of artifact %s has an invalid digest, size (%d bytes), file count (%d) or creation time (%d)", v.Version, v.Artifact, v.SizeBytes, v.Files, v.CreatedMs)
	}
	if !slices.IsSorted(v.NodeIds) || len(slices.Compact(slices.Clone(v.NodeIds))) != len(v.NodeIds) {
		c.fail("version %d of artifact %s has an unsorted or duplicate node list: %v", v.Version, v.Artifact, v.NodeIds)
	}
	for _, id := range v.NodeIds {
		if c.s.Node(id) == nil {
			c.fail("version %d of artifact %s is on node %q, which does not exist", v.Version, v.Artifact, id)
		}
	}
}

package state

import (
	"bytes"
	"cmp"
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"hash/fnv"
	"iter"
	"math"
	"slices"
	"strings"

	"llmos/fsm/stateversion"
	pb "llmos/proto/llmos/v1"
)

func artifactVersionKey(name string, version uint64) []byte {
	return binary.BigEndian.AppendUint64(nulTerminatedKey(name), version)
}

// IsValidArtifactName reports whether name is a valid artifact name: an ID with one or more
// slash-separated segments that do not start with '.' or '-'. Backslashes and the tag and version
// separators ':' and '@' are not allowed.
func IsValidArtifactName(name string) bool {
	if !IsValidID(name) || strings.ContainsAny(name, `:@\`) {
		return false
	}
	for _, part := range strings.Split(name, "/") {
		if part == "" || part[0] == '.' || part[0] == '-' {
			return false
		}
	}
	return true
}

// IsQueueWithin reports whether queue equals above or is a descendant of above. Every queue is
// within "".
func IsQueueWithin(queue, above string) bool {
	return above == "" || queue == above || strings.HasPrefix(queue, above+QueueSeparator)
}

// CanUseArtifact reports whether an artifact is available to a user who acts in queue. It does not
// check the user's roles; package access does that.
func CanUseArtifact(a *pb.Artifact, user, queue string) bool {
	return user != "" && a.GetOwner() == user || IsQueueWithin(queue, a.GetQueue())
}

// Artifact returns the artifact with the given name, or nil.
func (s *State) Artifact(name string) *pb.Artifact { return lookupRecord(s.artifacts, []byte(name)) }

// Artifacts iterates over the artifacts in name order.
func (s *State) Artifacts() iter.Seq[*pb.Artifact] { return s.artifacts.recordsWithPrefix(nil) }

// ArtifactVersion returns the given version of an artifact, or nil.
func (s *State) ArtifactVersion(name string, version uint64) *pb.ArtifactVersion {
	return lookupRecord(s.versions, artifactVersionKey(name, version))
}

// ArtifactVersions iterates over the versions of an artifact, oldest first. An empty name yields
// the versions of all artifacts.
func (s *State) ArtifactVersions(name string) iter.Seq[*pb.ArtifactVersion] {
	if name == "" {
		return s.versions.recordsWithPrefix(nil)
	}
	return s.versions.recordsWithPrefix(nulTerminatedKey(name))
}

// ArtifactVersionsBefore iterates over the versions of an artifact with a number below before, newest
// first. If before is 0, it yields all versions.
func (s *State) ArtifactVersionsBefore(name string, before uint64) iter.Seq[*pb.ArtifactVersion] {
	return func(yield func(*pb.ArtifactVersion) bool) {
		for _, r := range s.versions.Root().DescendBefore(artifactVersionKey(name, cmp.Or(before, math.MaxUint64))) {
			if r.rec.Artifact != name || !yield(r.rec) {
				return
			}
		}
	}
}

// NodeArtifacts iterates over the artifact versions that a node holds.
func (s *State) NodeArtifacts(nodeID string) iter.Seq[*pb.ArtifactVersion] {
	return valuesWithPrefix(s.nodeArtifacts.Root(), nulTerminatedKey(nodeID))
}

// JobsUsingArtifact iterates over the IDs of the unfinished jobs that use a version as an input.
func (s *State) JobsUsingArtifact(name string, version uint64) iter.Seq[string] {
	return valuesWithPrefix(s.inputJobs.Root(), artifactVersionKey(name, version))
}

// InputVersionsInUse iterates over the distinct artifact versions that unfinished jobs use as
// inputs.
func (s *State) InputVersionsInUse() iter.Seq[*pb.ArtifactVersion] {
	return func(yield func(*pb.ArtifactVersion) bool) {
		for from, more := []byte(nil), true; more; {
			more = false
			for key := range s.inputJobs.Root().AscendFrom(from) {
				// Name, NUL and 8-byte version; see artifactVersionKey.
				version := []byte(key[:strings.IndexByte(key, 0)+1+8])
				v := lookupRecord(s.versions, version)
				// Skip the remaining jobs that use this version.
				from, more = append(version, 0xff), v == nil || yield(v)
				break
			}
		}
	}
}

// SameInputs reports whether s and o share the same artifact version table and input index,
// compared by pointer. If so, no job input or artifact holder has changed.
func (s *State) SameInputs(o *State) bool {
	return s.versions == o.versions && s.inputJobs == o.inputJobs
}

// SameArtifacts reports whether s and o share the same artifact version table, compared by pointer.
func (s *State) SameArtifacts(o *State) bool { return s.versions == o.versions }

// FindArtifactVersion returns the version that ref refers to. It returns nil if no version matches
// or a digest prefix is ambiguous.
func (s *State) FindArtifactVersion(ref *pb.ArtifactRef) *pb.ArtifactVersion {
	return findVersion(ref, s.Artifact(ref.GetName()), func(n uint64) *pb.ArtifactVersion { return s.ArtifactVersion(ref.GetName(), n) },
		s.ArtifactVersions(ref.GetName()))
}

// FindArtifactVersion is like State.FindArtifactVersion, but sees the transaction's writes.
func (t *Txn) FindArtifactVersion(ref *pb.ArtifactRef) *pb.ArtifactVersion {
	return findVersion(ref, t.Artifact(ref.GetName()), func(n uint64) *pb.ArtifactVersion { return t.ArtifactVersion(ref.GetName(), n) },
		t.versions.recordsWithPrefix(nulTerminatedKey(ref.GetName())))
}

func findVersion(ref *pb.ArtifactRef, a *pb.Artifact, get func(uint64) *pb.ArtifactVersion, all iter.Seq[*pb.ArtifactVersion]) *pb.ArtifactVersion {
	if a == nil {
		return nil
	}
	number := ref.GetVersion()
	if number == 0 && ref.GetTag() != "" {
		if number = TaggedVersion(a, ref.Tag); number == 0 {
			return nil
		}
	}
	prefix := ref.GetManifestSha256()
	if number > 0 || len(prefix) == 0 {
		if number == 0 {
			number = a.Newest
		}
		v := get(number)
		if !bytes.HasPrefix(v.GetManifestSha256(), prefix) {
			return nil
		}
		return v
	}
	var found *pb.ArtifactVersion
	for v := range all {
		if !bytes.HasPrefix(v.ManifestSha256, prefix) {
			continue
		}
		if found != nil && !bytes.Equal(found.ManifestSha256, v.ManifestSha256) {
			return nil
		}
		found = v // the newest version with this content wins
	}
	return found
}

// TaggedVersion returns the version number that a tag points to, or 0 if the tag does not exist.
func TaggedVersion(a *pb.Artifact, tag string) uint64 {
	i, found := slices.BinarySearchFunc(a.GetTags(), tag, func(t *pb.ArtifactTag, name string) int { return strings.Compare(t.Name, name) })
	if !found {
		return 0
	}
	return a.Tags[i].Version
}

// JobInputs iterates over the inputs of all roles in a spec.
func JobInputs(spec *pb.JobSpec) iter.Seq[*pb.InputSpec] {
	return func(yield func(*pb.InputSpec) bool) {
		for _, r := range spec.GetRoles() {
			for _, in := range r.GetInputs() {
				if !yield(in) {
					return
				}
			}
		}
	}
}

// Artifact returns the artifact with the given name, or nil.
func (t *Txn) Artifact(name string) *pb.Artifact { return t.artifacts.record([]byte(name)) }

// Artifacts iterates over the artifacts in name order.
func (t *Txn) Artifacts() iter.Seq[*pb.Artifact] { return t.artifacts.recordsWithPrefix(nil) }

// ArtifactCount returns the number of artifacts.
func (t *Txn) ArtifactCount() int { return t.artifacts.Len() }

// ArtifactVersion returns the given version of an artifact, or nil.
func (t *Txn) ArtifactVersion(name string, version uint64) *pb.ArtifactVersion {
	return t.versions.record(artifactVersionKey(name, version))
}

// ArtifactVersions returns the versions of an artifact, oldest first. Package fsm bounds the number
// of versions.
func (t *Txn) ArtifactVersions(name string) []*pb.ArtifactVersion {
	return slices.Collect(t.versions.recordsWithPrefix(nulTerminatedKey(name)))
}

// NodeArtifacts returns the artifact versions that a node holds.
func (t *Txn) NodeArtifacts(nodeID string) []*pb.ArtifactVersion {
	return t.nodeArtifacts.ValuesWithPrefix(nulTerminatedKey(nodeID), -1)
}

// FirstJobUsingVersion returns the ID of an unfinished job that uses a version as an input, or ""
// if there is no such job.
func (t *Txn) FirstJobUsingVersion(v *pb.ArtifactVersion) string {
	return firstJobUsingVersion(t.inputJobs.Root(), v, t.ArtifactVersion)
}

// PutArtifact creates or updates an artifact and sets its ModifyIndex. Earlier state versions store no purpose.
func (t *Txn) PutArtifact(a *pb.Artifact) {
	if !t.Supports(stateversion.Purposes) {
		a.Purpose = nil
	}
	a.ModifyIndex = t.index
	t.artifacts.putRecord([]byte(a.Name), a)
}

// DeleteArtifact deletes an artifact, which must have no versions.
func (t *Txn) DeleteArtifact(name string) { t.artifacts.removeRecord([]byte(name)) }

// PutArtifactVersion creates or updates an artifact version.
func (t *Txn) PutArtifactVersion(v *pb.ArtifactVersion) {
	key := artifactVersionKey(v.Artifact, v.Version)
	for _, id := range t.versions.record(key).GetNodeIds() {
		if !slices.Contains(v.NodeIds, id) {
			t.nodeArtifacts.Remove(append(nulTerminatedKey(id), key...))
		}
	}
	for _, id := range v.NodeIds {
		t.nodeArtifacts.Put(append(nulTerminatedKey(id), key...), v)
	}
	t.versions.putRecord(key, v)
}

// DeleteArtifactVersion deletes an artifact version.
func (t *Txn) DeleteArtifactVersion(v *pb.ArtifactVersion) {
	key := artifactVersionKey(v.Artifact, v.Version)
	for _, id := range t.versions.record(key).GetNodeIds() {
		t.nodeArtifacts.Remove(append(nulTerminatedKey(id), key...))
	}
	t.versions.removeRecord(key)
}

// indexInputs updates inputJobs, the index from artifact versions to the unfinished jobs that use
// them. A service also references the inputs of its previous revision, so that a rollback remains
// possible. The inputs of a job's evaluation, the weights of a service and images count as inputs.
func (t *Txn) indexInputs(old, j *pb.Job) {
	is, was := !IsJobFinished(j.State), old != nil && !IsJobFinished(old.State)
	if is && was && hasSameInputs(old, j) {
		return
	}
	if was {
		t.forEachInputKey(old, func(key []byte) { t.inputJobs.Remove(key) })
	}
	if is {
		t.forEachInputKey(j, func(key []byte) { t.inputJobs.Put(key, j.Id) })
	}
}

func hasSameInputs(a, b *pb.Job) bool {
	hasSameSpecs := a.Spec == b.Spec && a.Serving.GetPrevious() == b.Serving.GetPrevious()
	hasSameImages := slices.Equal(a.Images, b.Images) && slices.Equal(a.Serving.GetPreviousImages(), b.Serving.GetPreviousImages())
	return hasSameSpecs && hasSameImages && weightVersionsOf(a) == weightVersionsOf(b)
}

// forEachInputKey calls do with each inputJobs key of a job.
func (t *Txn) forEachInputKey(j *pb.Job, do func(key []byte)) {
	use := func(ref *pb.ArtifactRef) {
		// The inputs of a cron job are unresolved; each run resolves its own.
		if ref.GetVersion() > 0 {
			do(append(append(artifactVersionKey(ref.Name, ref.Version), j.Id...), 0))
		}
	}
	for _, spec := range []*pb.JobSpec{j.Spec, j.Serving.GetPrevious(), j.Spec.GetEachCheckpoint()} {
		for in := range JobInputs(spec) {
			use(in.GetArtifact())
			if IsArrayInput(in) {
				use(&pb.ArtifactRef{Name: arrayInputName(in.Artifact.GetName()), Version: in.Artifact.GetVersion()})
			}
		}
	}
	for _, v := range weightVersionsOf(j) {
		use(v.GetContent())
	}
	for ref := range ImageContents(j) {
		use(ref)
	}
}

func (r *Restorer) addArtifact(a *pb.Artifact) error {
	return loadRecord(r, &r.txn.artifacts, []byte(a.GetName()), a)
}

func (r *Restorer) addArtifactVersion(v *pb.ArtifactVersion) error {
	if r.txn.Artifact(v.GetArtifact()) == nil {
		return fmt.Errorf("an artifact version refers to artifact %q, which does not exist", v.GetArtifact())
	}
	key := artifactVersionKey(v.Artifact, v.Version)
	if err := loadRecord(r, &r.txn.versions, key, v); err != nil {
		return err
	}
	for _, id := range v.NodeIds {
		r.txn.nodeArtifacts.Put(append(nulTerminatedKey(id), key...), v)
	}
	return nil
}

// NoArrayIndex is the array index to pass to OutputArtifactName if the state version does not
// support per-index output names.
const NoArrayIndex = -1

// OutputArtifactName returns the name of the artifact that a task publishes for an output.
// arrayIndex is the job's array index or NoArrayIndex, and index is the task's index within its
// role.
func OutputArtifactName(out *pb.OutputSpec, arrayIndex, index int32) string {
	name := out.GetArtifact()
	if out.GetByCopy() && arrayIndex != NoArrayIndex {
		name = fmt.Sprintf("%s-%d", name, arrayIndex)
	}
	if out.GetRanks() == pb.OutputRanks_OUTPUT_RANKS_EACH {
		name = fmt.Sprintf("%s-%d", name, index)
	}
	return name
}

// RendezvousScore returns the rendezvous hash of a content digest and a node. The nodes with the
// highest scores store the content. The score depends only on the arguments, so removing an
// unrelated node does not change the choice.
func RendezvousScore(digest []byte, nodeID string) uint64 {
	h := fnv.New64a()
	_, _ = h.Write(digest)
	_, _ = h.Write([]byte(nodeID))
	return h.Sum64()
}

// Limits for validating artifact references.

const (
	minDigestPrefixBytes = 4   // shortest digest prefix that can identify a version
	maxQuotedNameLen     = 256 // characters of an invalid name quoted in an error
)

// CheckArtifactRef validates the syntax of an artifact reference. It does not check that the
// version exists.
func CheckArtifactRef(r *pb.ArtifactRef) *pb.Fault {
	invalidRef := func(format string, args ...any) *pb.Fault {
		f := NewFault(pb.ErrorKind_ERROR_KIND_INVALID, "", format, args...)
		f.Field = "artifact"
		return f
	}
	digest := len(r.GetManifestSha256())
	switch {
	case !IsValidArtifactName(r.GetName()):
		return invalidRef("invalid artifact name %.*q", maxQuotedNameLen, r.GetName())
	case r.Tag != "" && !IsValidTag(r.Tag):
		return invalidRef("invalid tag %.*q", maxQuotedNameLen, r.Tag)
	case digest != 0 && digest < minDigestPrefixBytes || digest > sha256.Size:
		return invalidRef("invalid digest prefix of %d bytes: must be from %d to %d bytes long", digest, minDigestPrefixBytes, sha256.Size)
	}
	return nil
}

// IsValidTag reports whether tag is a valid artifact tag.
func IsValidTag(tag string) bool { return IsValidID(tag) && !strings.ContainsAny(tag, ":@/") }

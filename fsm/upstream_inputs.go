package fsm

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"google.golang.org/protobuf/proto"

	"llmos/fsm/state"
	"llmos/fsm/stateversion"
	"llmos/proto/arrayoutput"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/subjobs"
)

// This file resolves upstream inputs: inputs that are outputs of a job in the spec's after list.
// An upstream input has no version until the jobs that write it have finished. It then gets the
// version that they published, never a version from an earlier run or another job.

// missingInputExitCode is the exit code of a job whose upstream input was not published.
const missingInputExitCode = 125

// isUpstreamInput reports whether ref names an output of one of spec's dependencies.
func (a *applier) isUpstreamInput(spec *pb.JobSpec, ref *pb.ArtifactRef) bool {
	if !a.txn.Supports(stateversion.Pipelines) || spec.Cron != nil || spec.Service != nil {
		return false
	}
	return slices.ContainsFunc(spec.After, func(d *pb.Dependency) bool { return a.upstreamOutputName(d, ref, 0) != "" })
}

// checkNewDependencies returns an error if a dependency that is in after but not in the job's spec
// writes an input that already has a version. The job would wait for a result and not read it.
func (a *applier) checkNewDependencies(job *pb.Job, after []*pb.Dependency) *pb.Fault {
	if !a.txn.Supports(stateversion.Pipelines) {
		return nil
	}
	for _, d := range after {
		if slices.ContainsFunc(job.Spec.After, func(old *pb.Dependency) bool { return old.Job == d.Job }) {
			continue
		}
		for in := range state.JobInputs(&pb.JobSpec{Roles: a.rolesWithInputs(job.Spec)}) {
			if ref := in.Artifact; ref.GetVersion() > 0 && a.upstreamOutputName(d, &pb.ArtifactRef{Name: ref.Name, Tag: ref.Tag}, job.ArrayIndex) != "" {
				return fieldConflictError("after", "stop the job, and submit it again with the new dependency",
					"job %s writes artifact %s, but job %s already uses version %d of that artifact", d.Job, ref.Name, job.Id, ref.Version)
			}
		}
	}
	return nil
}

// upstreamOutputName returns the name of the artifact that dependency d publishes for the input
// ref, or "" if d does not write that input. arrayIndex is the index of the dependent job.
//
// A reference to an exact version never matches. Neither does a dependency on a failure, because
// a failed job publishes nothing.
func (a *applier) upstreamOutputName(d *pb.Dependency, ref *pb.ArtifactRef, arrayIndex int32) string {
	if ref.GetVersion() > 0 || len(ref.GetManifestSha256()) > 0 || d.Kind == pb.DependencyKind_DEPENDENCY_KIND_FAILED {
		return ""
	}
	producer := a.txn.Job(d.Job)
	for _, role := range producer.GetSpec().GetRoles() {
		for _, out := range role.Outputs {
			if ref.GetTag() != "" && ref.Tag != out.Tag {
				continue
			}
			if name := a.matchOutputName(producer, role, out, ref.GetName(), d.Each, arrayIndex); name != "" {
				return name
			}
		}
	}
	return ""
}

// matchOutputName returns the artifact name that an input called name gets from an output of
// producer, or "" if the names do not match. An output's name can end in an array index and a
// rank. If each is true, name may omit the array index, which is then arrayIndex.
func (a *applier) matchOutputName(producer *pb.Job, role *pb.RoleSpec, out *pb.OutputSpec, name string, each bool, arrayIndex int32) string {
	rest, rank := name, int32(0)
	if out.Ranks == pb.OutputRanks_OUTPUT_RANKS_EACH {
		var ok bool
		if rest, rank, ok = cutNumberSuffix(rest); !ok || rank >= role.Count {
			return ""
		}
	}
	index := producer.ArrayIndex
	switch {
	case out.ByCopy && each && rest == out.Artifact:
		return state.OutputArtifactName(out, arrayIndex, rank)
	case out.ByCopy && producer.Spec.Array != nil:
		var ok bool
		if _, index, ok = cutNumberSuffix(rest); !ok || a.txn.Job(state.ChildJobID(producer.Id, index)) == nil {
			return ""
		}
	}
	if name != state.OutputArtifactName(out, index, rank) {
		return ""
	}
	return name
}

// cutNumberSuffix splits NAME-N into NAME and N.
func cutNumberSuffix(name string) (before string, n int32, ok bool) {
	i := strings.LastIndexByte(name, '-')
	number, err := strconv.ParseUint(name[i+1:], 10, 31)
	if i < 0 || err != nil {
		return "", 0, false
	}
	return name[:i], int32(number), true
}

// outputIndex maps an artifact name and the ID of a job or an array to the newest version that the
// job or the array has published. It is a cache for one command, which saves each of an array's
// tasks from scanning the versions of all others.
type outputIndex map[string]*artifactOutputs

// artifactOutputs is the entry of one artifact in an outputIndex.
type artifactOutputs struct {
	newest      map[string]uint64    // by job or array
	newestParts map[string]uint64    // by array output, which includes the array's reruns
	checked     map[uint64]*pb.Fault // the results of checkArrayOutput, by version
}

// newestVersion returns the newest version of an artifact that a job has published, or 0. For a
// shared output of a sweep, the versions of diverged runs do not count.
func (i outputIndex) newestVersion(a *applier, name, jobID string) uint64 {
	if i[name] == nil {
		entry := &artifactOutputs{newest: map[string]uint64{}, newestParts: map[string]uint64{}, checked: map[uint64]*pb.Fault{}}
		for _, v := range a.txn.ArtifactVersions(name) {
			entry.newest[v.JobId] = v.Version
			if !a.isRankedOutput(a.txn.Job(v.Array), name) || !a.hasDiverged(a.txn.Job(v.JobId)) {
				entry.newest[v.Array] = v.Version
			}
			if v.ArrayPart != nil {
				entry.newestParts[v.ArrayPart.Array] = v.Version
			}
		}
		i[name] = entry
	}
	return i[name].newest[jobID]
}

// newestPart returns the newest version in the output of an array and of its reruns. It returns 0 unless
// jobID is an array with such an output.
func (i outputIndex) newestPart(a *applier, name, jobID string) uint64 {
	own := a.txn.ArtifactVersion(name, i.newestVersion(a, name, jobID))
	if own == nil {
		return i[name].newestParts[jobID] // only reruns have succeeded
	}
	if own.Array != jobID || own.ArrayPart == nil {
		return 0
	}
	return i[name].newestParts[own.ArrayPart.Array]
}

// checkArrayOutput is like applier.checkArrayOutput, for a version that newestVersion has indexed.
func (i outputIndex) checkArrayOutput(a *applier, v *pb.ArtifactVersion) *pb.Fault {
	entry := i[v.Artifact]
	if _, isChecked := entry.checked[v.Version]; !isChecked {
		entry.checked[v.Version] = a.checkArrayOutput(v)
	}
	return proto.CloneOf(entry.checked[v.Version])
}

// upstreamVersion is the version that an upstream input gets.
type upstreamVersion struct {
	ref     *pb.ArtifactRef
	isArray bool // the version stands for the output of a whole array
	// Several arrays or indices have published the artifact, and the input has the output of only one.
	// Set only before stateversion.CompleteOutputs.
	omitsArrays bool
}

// bindInput pins an upstream input.
func (a *applier) bindInput(in *pb.InputSpec, found upstreamVersion, who actor, outputs outputIndex) *pb.Fault {
	if found.ref.Version == 0 { // no dependency writes the input
		return a.resolveInput(in, who)
	}
	if in.Path == "" && found.ref.Name != in.Artifact.Name {
		in.Path = in.Artifact.Name // the same directory for every array index
	}
	v, f := a.resolveArtifactRef(found.ref, who)
	if f != nil {
		return f
	}
	if found.isArray && arrayoutput.HasSeveralParts(v) {
		readWholeArray(in)
	}
	if state.IsArrayInput(in) && !found.isArray {
		return state.NewFault(pb.ErrorKind_ERROR_KIND_INVALID, "remove the input's layout",
			"input %s has a layout, but is the output of one job or of a sweep", v.Artifact)
	}
	if state.IsArrayInput(in) {
		if f := outputs.checkArrayOutput(a, v); f != nil {
			return f
		}
	}
	return a.pinInput(in, v, "")
}

// bindUpstreamInputs resolves each unresolved input of a job unless a job in job.BlockedBy still
// has to write it. job must be a mutable copy, and must be a job that runs tasks itself.
func (a *applier) bindUpstreamInputs(job *pb.Job, outputs outputIndex) *pb.Fault {
	if !a.txn.Supports(stateversion.Pipelines) {
		return nil
	}
	a.takeInputsFromServices(job)
	shared := job.Spec
	for i, role := range a.rolesWithInputs(shared) {
		for k, in := range role.Inputs {
			if in.Artifact.GetVersion() > 0 {
				a.warnIfTagNamesOneIndex(job, in)
				continue
			}
			found, f := a.findUpstreamVersion(job, in.Artifact, outputs)
			if found.omitsArrays {
				job.InputWarning = a.txn.Textf("input %s has the output of only the newest of the dependencies that published it; to read all, depend on one whole array for each artifact", found.ref.Name)
			}
			if found.ref != nil {
				if job.Spec == shared {
					job.Spec = proto.CloneOf(shared)
				}
				f = a.bindInput(a.rolesWithInputs(job.Spec)[i].Inputs[k], found, jobActor(job), outputs)
			}
			if f != nil {
				return subjobs.WrapRoleFault(shared, i, withField(f, fmt.Sprintf("inputs[%d].artifact", k)))
			}
		}
	}
	if job.Spec == shared {
		return nil
	}
	return a.passInputsToServices(job)
}

// findUpstreamVersion returns the version that a job's dependencies published for an input, or no
// reference if one of them has not finished. Of several versions, it returns the newest. It returns ref itself
// if no dependency writes the input any more, as after a change of the dependencies.
func (a *applier) findUpstreamVersion(job *pb.Job, ref *pb.ArtifactRef, outputs outputIndex) (upstreamVersion, *pb.Fault) {
	var found upstreamVersion
	var published []*pb.ArtifactVersion
	producerID := ""
	for _, d := range job.Spec.After {
		name, id := a.upstreamOutputName(d, ref, job.ArrayIndex), d.Job
		if d.Each {
			id = state.ChildJobID(d.Job, job.ArrayIndex)
		}
		if name == "" {
			continue
		}
		if slices.Contains(job.BlockedBy, id) {
			return upstreamVersion{}, nil
		}
		var f *pb.Fault
		producerID, f = a.selectProducer(id, name)
		if f != nil {
			return upstreamVersion{}, f
		}
		part := outputs.newestPart(a, name, producerID)
		version := cmp.Or(part, outputs.newestVersion(a, name, producerID))
		isOtherOutput := found.ref != nil && version > 0 && version != found.ref.Version
		found.omitsArrays = found.omitsArrays || isOtherOutput && arrayoutput.HasSeveralParts(a.txn.ArtifactVersion(name, version))
		if v := a.txn.ArtifactVersion(name, version); v != nil {
			published = append(published, v)
		}
		if version > found.ref.GetVersion() {
			found.ref = &pb.ArtifactRef{Name: name, Version: version}
			found.isArray = part > 0
		}
	}
	switch {
	case producerID == "":
		return upstreamVersion{ref: ref}, nil
	case found.ref == nil:
		return upstreamVersion{}, conflictError(fmt.Sprintf("run %s again, or name an existing version, such as %s@1", producerID, ref.Name),
			"input %s is missing: job %s did not publish it, or its version was deleted", ref.Name, producerID)
	case a.txn.Supports(stateversion.CompleteOutputs):
		found.omitsArrays = false
		if f := a.checkNoOutputIsOmitted(a.txn.ArtifactVersion(found.ref.Name, found.ref.Version), published); f != nil {
			return upstreamVersion{}, f
		}
	}
	return found, nil
}

// checkNoOutputIsOmitted returns an error unless the selected version replaces every version that the
// dependencies have published. A version replaces a version with the same files, and the versions up to the
// one that its job has read.
func (a *applier) checkNoOutputIsOmitted(selected *pb.ArtifactVersion, published []*pb.ArtifactVersion) *pb.Fault {
	var newestRead uint64
	for in := range state.JobInputs(a.txn.Job(selected.JobId).GetSpec()) {
		if in.Artifact.GetName() == selected.Artifact {
			newestRead = max(newestRead, in.Artifact.Version)
		}
	}
	for _, v := range published {
		hasParts := arrayoutput.HasSeveralParts(v) || arrayoutput.HasSeveralParts(selected)
		isSame := v.Version == selected.Version || !hasParts && haveSameFiles(v, selected)
		if isSame || v.Version <= newestRead {
			continue
		}
		hint := "give each dependency's output its own artifact name, and add an input for each"
		if hasParts && arrayoutput.ID(v) == arrayoutput.ID(selected) {
			hint = "depend only on the whole array, and set the input's layout"
		}
		return conflictError(hint, "input %s would omit the output of job %s, because job %s published the same artifact",
			selected.Artifact, v.JobId, selected.JobId)
	}
	return nil
}

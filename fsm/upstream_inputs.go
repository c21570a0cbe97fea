package fsm

import (
	"fmt"
	"slices"
	"strconv"
	"strings"

	"google.golang.org/protobuf/proto"

	"llmos/fsm/state"
	"llmos/fsm/stateversion"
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
type outputIndex map[string]map[string]uint64

// newestVersion returns the newest version of an artifact that a job has published, or 0. For a
// shared output of a sweep, the versions of diverged runs do not count.
func (i outputIndex) newestVersion(a *applier, name, jobID string) uint64 {
	if i[name] == nil {
		i[name] = map[string]uint64{}
		for _, v := range a.txn.ArtifactVersions(name) {
			i[name][v.JobId] = v.Version
			if !a.isRankedOutput(a.txn.Job(v.Array), name) || !a.hasDiverged(a.txn.Job(v.JobId)) {
				i[name][v.Array] = v.Version
			}
		}
	}
	return i[name][jobID]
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
				continue
			}
			ref, f := a.findUpstreamVersion(job, in.Artifact, outputs)
			if ref != nil {
				if job.Spec == shared {
					job.Spec = proto.CloneOf(shared)
				}
				bound := a.rolesWithInputs(job.Spec)[i].Inputs[k]
				if bound.Path == "" && ref.Name != in.Artifact.Name {
					bound.Path = in.Artifact.Name // the same directory for every array index
				}
				f = a.pinInput(bound, ref, jobActor(job))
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

// findUpstreamVersion returns the version that a job's dependencies published for an input, or nil
// if one of them has not finished. Of several versions, it returns the newest. It returns ref itself
// if no dependency writes the input any more, as after a change of the dependencies.
func (a *applier) findUpstreamVersion(job *pb.Job, ref *pb.ArtifactRef, outputs outputIndex) (*pb.ArtifactRef, *pb.Fault) {
	found, producerID := &pb.ArtifactRef{}, ""
	for _, d := range job.Spec.After {
		name, id := a.upstreamOutputName(d, ref, job.ArrayIndex), d.Job
		if d.Each {
			id = state.ChildJobID(d.Job, job.ArrayIndex)
		}
		if name == "" {
			continue
		}
		if slices.Contains(job.BlockedBy, id) {
			return nil, nil
		}
		var f *pb.Fault
		producerID, f = a.selectProducer(id, name)
		if f != nil {
			return nil, f
		}
		if version := outputs.newestVersion(a, name, producerID); version > found.Version {
			found.Name, found.Version = name, version
		}
	}
	switch {
	case producerID == "":
		return ref, nil
	case found.Version == 0:
		return nil, conflictError(fmt.Sprintf("run %s again, or name an existing version, such as %s@1", producerID, ref.Name),
			"input %s is missing: job %s did not publish it, or its version was deleted", ref.Name, producerID)
	}
	return found, nil
}

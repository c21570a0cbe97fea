package fsm

import (
	"cmp"
	"fmt"
	"slices"

	"google.golang.org/protobuf/proto"

	"llmos/fsm/state"
	"llmos/fsm/stateversion"
	"llmos/proto/arrayoutput"
	pb "llmos/proto/llmos/v1"
)

// This file checks the inputs that are the output of a whole array. Such an input names only the newest
// version, so its size does not grow with the array.

// newArrayPart returns ArtifactVersion.array_part for an artifact that a task publishes, or nil.
func (a *applier) newArrayPart(task *pb.Task, name string) *pb.ArrayPart {
	if task == nil || !a.txn.Supports(stateversion.ArrayOutputs) {
		return nil
	}
	job := a.txn.Job(task.JobId)
	for out, names := range a.declaredOutputs(job, task) {
		if slices.Contains(names, name) {
			return arrayoutput.NewPart(a.txn.Job(job.Parent), out)
		}
	}
	return nil
}

func (a *applier) collectArrayOutput(newest *pb.ArtifactVersion) arrayoutput.Output {
	return arrayoutput.Collect(newest, slices.Values(a.txn.ArtifactVersions(newest.Artifact)))
}

// checkArrayOutput returns an error unless a node has the version of every index.
func (a *applier) checkArrayOutput(newest *pb.ArtifactVersion) *pb.Fault {
	if newest.ArrayPart == nil {
		return state.NewFault(pb.ErrorKind_ERROR_KIND_INVALID, "remove the input's layout",
			"version %d of artifact %s is not from a job array, or is from a sweep", newest.Version, newest.Artifact)
	}
	output := a.collectArrayOutput(newest)
	alone := fmt.Sprintf("to read one index, name its version, such as %s@%d", newest.Artifact, newest.Version)
	if missing := output.Missing(a.txn.Job(newest.Array).GetSpec().GetArray()); missing != "" {
		return conflictError(fmt.Sprintf("wait for the array, or rerun its failed indices with: llmos run --again %s; %s", newest.Array, alone),
			"input %s is incomplete: it lacks the output of %s of job array %s", newest.Artifact, missing, newest.ArrayPart.Array)
	}
	if lost := output.Where(arrayoutput.IsLost); lost != "" {
		return conflictError(fmt.Sprintf("rerun each of those indices with llmos run --again %s_INDEX, and then submit this job with --after and the ID of the last rerun; %s", newest.ArrayPart.Array, alone),
			"input %s is incomplete: no node has the output of %s of job array %s", newest.Artifact, lost, newest.ArrayPart.Array)
	}
	return nil
}

// checkArrayOutputReachable is checkInputsReachable for one input with a layout.
func (a *applier) checkArrayOutputReachable(job *pb.Job, newest *pb.ArtifactVersion) *pb.Fault {
	found := a.availability.find(a.txn, newest)
	unreachable := found.unreachable
	if unreachable == "" {
		return nil
	}
	remedy := "after a rerun of those indices, submit the job again"
	if canChangeInputs(job) {
		unreachable = cmp.Or(found.awaited, unreachable)
		remedy = fmt.Sprintf("to replace the output, run: llmos run --again %s_INDEX", arrayoutput.ID(newest))
	}
	return state.NewFault(pb.ErrorKind_ERROR_KIND_UNAVAILABLE, "wait until a node with a copy is reachable",
		"no reachable node has the output of %s of job array %s, which is part of input %s of job %s; %s", unreachable, arrayoutput.ID(newest), newest.Artifact, job.Id, remedy)
}

// canChangeInputs reports whether a job's inputs may move to other versions. All attempts of a job must
// read the same files, and so must all replicas of a service.
func canChangeInputs(job *pb.Job) bool { return job.Epoch == 0 && !state.IsReplica(job) }

// withRerunInputs returns the job, or a copy in which reruns replace the unreachable parts of array
// inputs.
func (a *applier) withRerunInputs(job *pb.Job) *pb.Job {
	next := job
	for i, role := range job.Spec.Roles {
		for k, in := range role.Inputs {
			rerun, replaced := a.findRerunForInput(job, in)
			if rerun == nil {
				continue
			}
			if next == job {
				next = state.CopyJob(job)
				next.Spec = proto.CloneOf(job.Spec)
			}
			ref := next.Spec.Roles[i].Inputs[k].Artifact
			ref.Version = rerun.Version
			ref.ManifestSha256 = rerun.ManifestSha256
			if next.InputWarning == "" {
				next.InputWarning = a.txn.Textf("input %s includes the reruns up to job %s, because no reachable node had the earlier output of %s", ref.Name, rerun.JobId, replaced)
			}
		}
	}
	return next
}

// findRerunForInput returns the version to which an input moves, or nil. replaced names the
// unreachable indices.
func (a *applier) findRerunForInput(job *pb.Job, in *pb.InputSpec) (rerun *pb.ArtifactVersion, replaced string) {
	if !state.IsArrayInput(in) || !canChangeInputs(job) || !a.txn.Supports(stateversion.ArrayOutputs) {
		return nil, ""
	}
	newest := a.txn.ArtifactVersion(in.Artifact.Name, in.Artifact.Version)
	if newest == nil {
		return nil, ""
	}
	found := a.availability.find(a.txn, newest)
	if found.firstRerun == 0 {
		return nil, ""
	}
	if _, f := a.resolveArtifactRef(in.Artifact, jobActor(job)); f != nil {
		return nil, "" // the job has lost access to the artifact since its submission
	}
	for _, number := range []uint64{found.firstRerun, found.lastRerun} {
		rerun = a.txn.ArtifactVersion(newest.Artifact, number)
		// A job that was submitted after the rerun has selected the earlier files, whose node may return.
		if found.hasLostPart || rerun.GetCreatedMs() >= job.SubmittedMs {
			return rerun, found.unreachable
		}
	}
	return nil, ""
}

// recordArrayOutputUse is recordUse for all versions of an array's output. The versions cannot expire
// while a job reads them, so only the last reader records the use.
func (a *applier) recordArrayOutputUse(job *pb.Job, newest *pb.ArtifactVersion) {
	if newest.GetKeepMs() <= 0 || a.txn.HasOtherArrayReader(newest, job.Id) {
		return
	}
	for _, part := range a.collectArrayOutput(newest).Parts {
		a.recordUse(part.Version)
	}
}

// recordInputWarning keeps the first warning of a job.
func (a *applier) recordInputWarning(jobID, warning string) *pb.Fault {
	if warning == "" || !a.txn.Supports(stateversion.ArrayOutputs) || a.txn.Job(jobID).InputWarning != "" {
		return nil
	}
	job := state.CopyJob(a.txn.Job(jobID))
	job.InputWarning = truncateText(warning)
	return a.txn.PutJob(job)
}

// warnIfTagNamesOneIndex warns about a resolved input that has a tag and reads only one part of an array's
// output. job must be a mutable copy.
func (a *applier) warnIfTagNamesOneIndex(job *pb.Job, in *pb.InputSpec) {
	ref := in.Artifact
	if ref.Tag == "" || state.IsArrayInput(in) {
		return
	}
	if v := a.txn.ArtifactVersion(ref.Name, ref.Version); arrayoutput.HasSeveralParts(v) {
		job.InputWarning = a.txn.Textf("input %s:%s has only the output of job %s, which is one index of a job array", ref.Name, ref.Tag, v.JobId)
	}
}

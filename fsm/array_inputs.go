package fsm

import (
	"fmt"
	"slices"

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
	unreachable := a.collectArrayOutput(newest).Where(func(v *pb.ArtifactVersion) bool { return !a.isOnReadyNode(v) })
	if unreachable == "" {
		return nil
	}
	return state.NewFault(pb.ErrorKind_ERROR_KIND_UNAVAILABLE, "wait until a node with a copy is reachable",
		"no reachable node has the output of %s of job array %s, which is part of input %s of job %s; after a rerun of those indices, submit the job again", unreachable, arrayoutput.ID(newest), newest.Artifact, job.Id)
}

// recordArrayOutputUse is recordUse for all versions of an array's output.
func (a *applier) recordArrayOutputUse(newest *pb.ArtifactVersion) {
	if newest.GetKeepMs() <= 0 {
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

// warnIfTagNamesOneIndex warns about a resolved input whose tag a user has given to one part of an array's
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

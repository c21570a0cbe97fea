package fsm

import (
	"fmt"
	"slices"

	"google.golang.org/protobuf/proto"

	"llmos/fsm/state"
	"llmos/fsm/stateversion"
	"llmos/proto/arrayoutput"
	pb "llmos/proto/llmos/v1"
)

// maxArrayVersions is the maximum number of array task results in one artifact: enough for ten
// arrays of the maximum size.
const maxArrayVersions = 10 * maxArraySize

// parentArrayID returns the ID of the array job that contains jobID, or "" if jobID is not an array
// task.
func (a *applier) parentArrayID(jobID string) string {
	job := a.txn.Job(jobID)
	if !a.txn.Supports(stateversion.Results) || a.txn.Job(job.GetParent()).GetSpec().GetArray() == nil {
		return ""
	}
	return job.Parent
}

// evictOldestVersionIfFull deletes the oldest record that is not tagged, pinned or in use if the
// artifact is at its version limit. The results of an array's tasks do not supersede each other, so
// array results have a separate limit and never evict results of the same array.
func (a *applier) evictOldestVersionIfFull(artifact *pb.Artifact, next *pb.ArtifactVersion) *pb.Fault {
	all, upper := a.txn.ArtifactVersions(artifact.Name), maxArtifactVersions
	if a.txn.Supports(stateversion.Results) {
		var sameKind []*pb.ArtifactVersion
		for _, v := range all {
			if (v.Array != "") == (next.Array != "") {
				sameKind = append(sameKind, v)
			}
		}
		if all = sameKind; next.Array != "" {
			upper = maxArrayVersions
		}
	}
	if len(all) < upper {
		return nil
	}
	isNeeded := func(v *pb.ArtifactVersion) bool {
		isRerun := next.ArrayPart != nil && arrayoutput.ID(v) == arrayoutput.ID(next) && a.txn.Supports(stateversion.ArrayRecords)
		return v.Version == artifact.Newest || v.Array != "" && v.Array == next.Array || isRerun
	}
	for _, record := range a.groupRecords(all) {
		if slices.ContainsFunc(record, isNeeded) || a.isRecordRetained(artifact, record) {
			continue
		}
		for _, v := range record {
			a.txn.DeleteArtifactVersion(v)
		}
		v := record[0]
		if v.Array != "" {
			a.txn.ReplaceEvent(&pb.Event{Kind: "artifact.forgotten",
				Message: a.txn.Textf("artifact %s reached the limit of %d job array results, so the oldest results, from %s, are being deleted", artifact.Name, upper, v.Array)})
		}
		return nil
	}
	return limitError("remove unused data with llmos data rm", "artifact %s has reached the limit of %d versions, and all of them are pinned, tagged or in use", artifact.Name, len(all))
}

// checkArrayOutputNames checks that output names remain valid with the largest array index
// appended. The check is skipped before stateversion.Results: a leader running the previous release can
// write per-index outputs to the log, but the cluster ignores that setting.
func (a *applier) checkArrayOutputNames(spec *pb.JobSpec) *pb.Fault {
	if !a.txn.Supports(stateversion.Results) {
		return nil
	}
	highest := max(maxArraySize, a.arrayIndices(spec.Array).Max())
	for i, role := range spec.Roles {
		for k, out := range role.Outputs {
			if !state.IsValidArtifactName(state.OutputArtifactName(out, highest, maxTasks)) {
				return invalidFieldError(fmt.Sprintf("roles[%d].outputs[%d].artifact", i, k), "invalid artifact name %q", truncateText(out.GetArtifact()))
			}
		}
	}
	return nil
}

// failIfOutputIsUnstored converts the report of an earlier release's agent, whose task succeeds without a
// stored output.
func (a *applier) failIfOutputIsUnstored(report *pb.TaskReport) *pb.TaskReport {
	if report.State != pb.TaskState_TASK_STATE_SUCCEEDED || report.Unkept == "" || !a.txn.Supports(stateversion.CompleteOutputs) {
		return report
	}
	report = proto.CloneOf(report)
	report.State = pb.TaskState_TASK_STATE_FAILED
	report.ExitCode = 1
	report.Reason = report.Unkept
	report.OutputMissing = true
	return report
}

// moveOutputTags moves the tags of the outputs of a job that has succeeded.
func (a *applier) moveOutputTags(job *pb.Job) {
	hasOutputs := func(role *pb.RoleSpec) bool { return len(role.Outputs) > 0 }
	if !a.txn.Supports(stateversion.CompleteOutputs) || !slices.ContainsFunc(job.Spec.Roles, hasOutputs) {
		return
	}
	for _, task := range a.txn.JobTasks(job.Id, job.Epoch) {
		for out, names := range a.declaredOutputs(job, task) {
			if out.Tag == "" && len(a.txn.Artifact(names[0]).GetTags()) == 0 {
				continue
			}
			v := a.versionFromTask(names[0], job.Id, job.Epoch, task.Rank)
			if v == nil || a.awaitsRanking(v) {
				continue
			}
			for _, tag := range a.tagsToMove(out.Tag, v) {
				a.tagOutput(job, tag, v)
			}
		}
	}
}

// tagsToMove returns the output's own tag, which may be empty, and the tags of the array output to which v belongs.
// A tag at a later part of that output must stay, because a tag selects no version after the tagged one.
func (a *applier) tagsToMove(own string, v *pb.ArtifactVersion) (tags []string) {
	for _, t := range a.txn.Artifact(v.Artifact).Tags {
		if v.ArrayPart == nil || arrayoutput.ID(a.txn.ArtifactVersion(v.Artifact, t.Version)) != arrayoutput.ID(v) {
			continue
		}
		if t.Version < v.Version {
			tags = append(tags, t.Name)
		}
		if t.Name == own {
			own = ""
		}
	}
	if own != "" {
		tags = append(tags, own)
	}
	return tags
}

// tagOutput moves a tag to an output of a job. The job must finish even if the artifact has reached its tag
// limit since the publication.
func (a *applier) tagOutput(job *pb.Job, tag string, v *pb.ArtifactVersion) {
	if f := a.putArtifactWithTag(state.CopyArtifact(a.txn.Artifact(v.Artifact)), tag, v.Version); f != nil {
		a.txn.ReplaceEvent(&pb.Event{Kind: "artifact.not_tagged", JobId: job.Id, Message: f.Message})
	}
}

// describeUnsavedOutputs describes the outputs of a successful attempt that could not be stored. It
// returns "" if all outputs were stored.
func (a *applier) describeUnsavedOutputs(jobID string, epoch uint64) string {
	text, others := "", 0
	for _, task := range a.txn.JobTasks(jobID, epoch) {
		switch {
		case task.Unkept == "":
		case text == "":
			text = task.Unkept
		default:
			others++
		}
	}
	if others > 0 {
		text = a.txn.Textf("%s; outputs of %d other tasks were also not stored", text, others)
	}
	return truncateText(text)
}

// missingOutput returns the name of a declared output that the task has not published, or "" if
// none is missing.
func (a *applier) missingOutput(task *pb.Task) string {
	for _, names := range a.declaredOutputs(a.txn.Job(task.JobId), task) {
		if !slices.ContainsFunc(names, func(name string) bool { return a.versionFromTask(name, task.JobId, task.Epoch, task.Rank) != nil }) {
			return names[0]
		}
	}
	return ""
}

// declaredOutputs iterates over the outputs that a task must publish on success, each with its
// acceptable artifact names. The first name is the current form. The second name omits the array
// index, and is used by tasks that started before the state version was raised.
func (a *applier) declaredOutputs(job *pb.Job, task *pb.Task) func(func(*pb.OutputSpec, []string) bool) {
	index := int32(state.NoArrayIndex)
	if a.txn.Supports(stateversion.Results) {
		index = job.GetArrayIndex()
	}
	return func(yield func(*pb.OutputSpec, []string) bool) {
		for _, role := range job.GetSpec().GetRoles() {
			for _, out := range role.Outputs {
				leaves := role.Name == task.Role && (task.Index == 0 || out.Ranks == pb.OutputRanks_OUTPUT_RANKS_EACH)
				if leaves && !yield(out, []string{state.OutputArtifactName(out, index, task.Index), state.OutputArtifactName(out, state.NoArrayIndex, task.Index)}) {
					return
				}
			}
		}
	}
}

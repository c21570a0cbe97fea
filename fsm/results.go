package fsm

import (
	"fmt"
	"slices"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
)

// arrayVersionsMax bounds what the copies of arrays leave in one artifact: ten of the largest arrays.
const arrayVersionsMax = 10 * arrayCopiesMax

// arrayOf gives the array of which a job is a copy; empty when it is none.
func (a *applier) arrayOf(jobID string) string {
	job := a.txn.Job(jobID)
	if a.version() < versionResults || a.txn.Job(job.GetParent()).GetSpec().GetArray() == nil {
		return ""
	}
	return job.Parent
}

// makeRoom forgets the oldest version that nothing holds on to when there are too many. Every copy of an array
// has a result of its own, none of them newer than the others: these are counted apart, and all stay.
func (a *applier) makeRoom(artifact *pb.Artifact, next *pb.ArtifactVersion) *pb.Fault {
	all, most := a.txn.ArtifactVersions(artifact.Name), versionsMax
	if a.version() >= versionResults {
		var like []*pb.ArtifactVersion
		for _, v := range all {
			if (v.Array != "") == (next.Array != "") {
				like = append(like, v)
			}
		}
		if all = like; next.Array != "" {
			most = arrayVersionsMax
		}
	}
	if len(all) < most {
		return nil
	}
	for _, v := range all {
		if v.Version == artifact.Newest || a.heldOnTo(artifact, v) != "" || v.Array != "" && v.Array == next.Array {
			continue
		}
		a.txn.ForgetVersion(v)
		if v.Array != "" {
			a.txn.AddOnlyEvent(&pb.Event{Kind: "artifact.forgotten",
				Message: fmt.Sprintf("artifact %s has %d results of arrays: the oldest, those of %s, make room", artifact.Name, most, v.Array)})
		}
		return nil
	}
	return limit("remove some with llmos data rm", "artifact %s has %d versions already, all of them pinned, tagged or in use", artifact.Name, len(all))
}

// checkCopyNames checks outputs that are named by the copies of an array. A leader of the release before lets
// them into the log of a cluster that does not know them yet: there they mean nothing.
func (a *applier) checkCopyNames(spec *pb.JobSpec) *pb.Fault {
	if a.version() < versionResults {
		return nil
	}
	highest := max(arrayCopiesMax, a.indicesOf(spec.Array).Max())
	for i, role := range spec.Roles {
		for k, out := range role.Outputs {
			if !state.ValidArtifactName(state.OutputName(out, highest, tasksMax)) {
				return invalid(fmt.Sprintf("roles[%d].outputs[%d].artifact", i, k), "%q cannot be the name of an artifact", cut(out.GetArtifact()))
			}
		}
	}
	return nil
}

// unkept says which results of an attempt that succeeded could not be kept; empty: none.
func (a *applier) unkept(jobID string, epoch uint64) string {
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
		text = fmt.Sprintf("%s; so it is with %d other tasks", text, others)
	}
	return cut(text)
}

// missingOutput names an artifact that a task has promised and not left; empty when all are there.
func (a *applier) missingOutput(task *pb.Task) string {
	for _, names := range a.promised(a.txn.Job(task.JobId), task) {
		if !slices.ContainsFunc(names, func(name string) bool { return a.leftBy(name, task.JobId, task.Epoch, task.Rank) != nil }) {
			return names[0]
		}
	}
	return ""
}

// promised walks what a task leaves when it succeeds, each with the names that its artifact may have: the one of
// today, then the one without the copy's index, which a task was told if it began before the state version rose.
func (a *applier) promised(job *pb.Job, task *pb.Task) func(func(*pb.OutputSpec, []string) bool) {
	index := int32(state.NoCopy)
	if a.version() >= versionResults {
		index = job.GetArrayIndex()
	}
	return func(yield func(*pb.OutputSpec, []string) bool) {
		for _, role := range job.GetSpec().GetRoles() {
			for _, out := range role.Outputs {
				leaves := role.Name == task.Role && (task.Index == 0 || out.Ranks == pb.OutputRanks_OUTPUT_RANKS_EACH)
				if leaves && !yield(out, []string{state.OutputName(out, index, task.Index), state.OutputName(out, state.NoCopy, task.Index)}) {
					return
				}
			}
		}
	}
}

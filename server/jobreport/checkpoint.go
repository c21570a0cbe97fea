package jobreport

import (
	"fmt"
	"slices"

	"llmos/fsm/state"
	"llmos/proto/compat"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/taskconventions"
)

// BuildCheckpointViews describes a job's steps. It omits an earlier version of a step unless the job
// would resume from that version.
func BuildCheckpointViews(st *state.State, steps []state.SavedStep) (views []*pb.CheckpointView) {
	for i := range steps {
		step := &steps[i]
		isReplaced := func(v *pb.CheckpointView) bool {
			return v.Epoch == step.Epoch && v.Step == step.Step && (v.State == pb.CheckpointState_CHECKPOINT_STATE_GOOD || !step.Usable)
		}
		if step.Superseded && step.Leader == nil || step.Leader != nil && slices.ContainsFunc(views, isReplaced) {
			continue
		}
		views = append(views, BuildCheckpointView(st, step))
	}
	return views
}

// CheckpointWarnings returns the limitations that affect the use of a job's newest checkpoint.
func CheckpointWarnings(st *state.State, job *pb.Job, steps []state.SavedStep) []string {
	step := state.NewestUsableStep(steps)
	if step == nil {
		return unusedPathWarnings(job)
	}
	return append(resumeWarnings(st, job, step), modelWarnings(job, step)...)
}

// unusedPathWarnings warns about a job without checkpoints whose script may have saved under the
// unexpanded checkpoint path. The warning appears once an attempt has ended.
func unusedPathWarnings(job *pb.Job) []string {
	dir := job.Spec.GetCheckpoint().GetPath()
	attempts := compat.AttemptCount(job)
	hasEndedAttempt := attempts > 1 || attempts == 1 && job.FinishedMs > 0
	if !hasEndedAttempt || job.SavedMs > 0 || len(job.SavingRanks) > 0 || len(taskconventions.EnvReferences(dir)) == 0 {
		return nil
	}
	return []string{"the job has stored no checkpoint; llmos expands the variables in " + dir + ", so the script must save in $LLMOS_CHECKPOINT_DIR"}
}

// modelWarnings explains why a step has no model, if the job needs one. A service that follows the
// job reports the same problem as a rejected version.
func modelWarnings(job *pb.Job, step *state.SavedStep) []string {
	needsModel := job.Spec.GetEachCheckpoint() != nil || len(job.Spec.GetCheckpoint().GetModel()) > 0
	problem := step.Model().GetProblem()
	if !needsModel || problem == "" {
		return nil
	}
	return []string{fmt.Sprintf("services and evaluations get no model for step %d: %s", step.Step, problem)}
}

// resumeWarnings returns the limitations that affect how a job resumes from a step.
func resumeWarnings(st *state.State, job *pb.Job, step *state.SavedStep) (warnings []string) {
	if job.FinishedMs > 0 {
		return nil
	}
	if step.Leader == nil {
		return singleEntryWarnings(st, job, step)
	}
	if at := slices.IndexFunc(step.Ranks, func(c *pb.Checkpoint) bool { return c.Tree.Notice != "" }); at >= 0 {
		warnings = append(warnings, step.Ranks[at].Tree.Notice)
	}
	if warning := restoreSpaceWarning(st, job, step); warning != "" {
		warnings = append(warnings, warning)
	}
	return warnings
}

// describeEntry returns a part as the API presents it. For a tree, the part then describes the primary
// entry, which is what clients expect to download.
func describeEntry(c *pb.Checkpoint) *pb.Checkpoint {
	entry := c.Tree.GetOtherContent()
	if entry == nil {
		return c
	}
	view := state.CopyCheckpoint(c)
	view.ManifestSha256 = entry.ManifestSha256
	view.SizeBytes = entry.SizeBytes
	view.Files = entry.Files
	view.Tree = &pb.CheckpointTree{EntryPath: c.Tree.EntryPath, State: c.Tree.State, Members: c.Tree.Members, CoveredRanks: c.Tree.CoveredRanks,
		OtherContent: &pb.CheckpointContent{ManifestSha256: c.ManifestSha256, SizeBytes: c.SizeBytes, Files: c.Files}}
	return view
}

// BuildCheckpointView describes the checkpoint of one step: the size, the nodes that store it, and
// whether a job can resume from it.
func BuildCheckpointView(st *state.State, step *state.SavedStep) *pb.CheckpointView {
	v := &pb.CheckpointView{Epoch: step.Epoch, Step: step.Step, RanksNeeded: int32(len(step.RequiredRanks)), RanksSaved: int32(len(step.RequiredCheckpoints())), Reason: step.FailureReason(),
		Origin: step.Ranks[0].GetOrigin(), State: pb.CheckpointState_CHECKPOINT_STATE_GOOD}
	for _, c := range step.Ranks {
		c = describeEntry(c)
		v.Ranks = append(v.Ranks, c)
		v.SavedMs = max(v.SavedMs, c.SavedMs)
		v.SizeBytes += c.SizeBytes
		for _, id := range c.NodeIds {
			if name := st.Node(id).GetName(); !slices.Contains(v.NodeNames, name) {
				v.NodeNames = append(v.NodeNames, name)
			}
		}
		for _, id := range c.MemoryNodeIds {
			v.MemoryNames = append(v.MemoryNames, st.Node(id).GetName())
		}
	}
	if step.Leader == nil && step.Ranks[0].Tree != nil { // a rank can have several parts that wait for the leading rank
		v.RanksSaved = int32(len(slices.CompactFunc(slices.Clone(step.Ranks), func(a, b *pb.Checkpoint) bool { return a.Rank == b.Rank })))
		v.RanksSaved = min(v.RanksSaved, v.RanksNeeded-1)
	}
	slices.Sort(v.NodeNames)
	slices.Sort(v.MemoryNames)
	v.MemoryNames = slices.Compact(v.MemoryNames)
	switch {
	case v.Reason != "":
		v.State = pb.CheckpointState_CHECKPOINT_STATE_BROKEN
	case !step.Usable:
		v.State = pb.CheckpointState_CHECKPOINT_STATE_PARTIAL
		v.Reason = fmt.Sprintf("only %d of the %d required ranks have saved this checkpoint", v.RanksSaved, v.RanksNeeded)
	case !step.IsReachable(st.Node):
		v.State = pb.CheckpointState_CHECKPOINT_STATE_UNREACHABLE
		v.Reason = "for at least one rank, no node that stores this checkpoint is reachable"
	}
	return v
}

// singleEntryWarnings tells the owner of a job with checkpoint.path that step is not the whole directory.
func singleEntryWarnings(st *state.State, job *pb.Job, step *state.SavedStep) []string {
	const warning = "llmos stores only single checkpoints of this attempt, and not the files next to them"
	switch attempt := st.Attempt(job.Id, job.Epoch); {
	case job.Spec.GetCheckpoint().GetPath() == "" || attempt == nil || step.Epoch != job.Epoch:
		return nil
	case attempt.CheckpointTrees:
		return []string{warning + "; for the reason, run: llmos checkpoints " + job.Id}
	}
	return []string{warning + ", because the attempt started before its nodes and the cluster's state version were upgraded"}
}

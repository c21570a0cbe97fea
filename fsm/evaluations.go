package fsm

import (
	"bytes"
	"cmp"

	"google.golang.org/protobuf/proto"

	"llmos/fsm/admission"
	"llmos/fsm/state"
	"llmos/fsm/stateversion"
	"llmos/proto/limits"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/runmetrics"
	"llmos/proto/subjobs"
)

// This file submits JobSpec.each_checkpoint for each checkpoint. Such a job is an evaluation. It has its
// own records of the checkpoint, so the checkpoint stays until the evaluation has finished.

// deriveEvaluation returns the spec under which the evaluation in spec runs.
func (a *applier) deriveEvaluation(spec *pb.JobSpec) *pb.JobSpec {
	derived := subjobs.Derive(spec, spec.EachCheckpoint)
	if !a.txn.Supports(stateversion.InnerJobs) {
		derived.Labels = spec.EachCheckpoint.Labels
	}
	return derived
}

// resolveEvaluation checks the evaluation in spec. Before stateversion.InnerJobs, it also resolves the
// evaluation's inputs, without regard to the job's dependencies.
func (a *applier) resolveEvaluation(spec *pb.JobSpec, who actor) (*pb.JobSpec, *pb.Fault) {
	each := spec.EachCheckpoint
	if each == nil || !a.txn.Supports(stateversion.Evaluations) {
		return spec, nil
	}
	if each.Array != nil || each.Cron != nil || each.Kind == pb.JobKind_JOB_KIND_SERVICE || each.Service != nil || len(each.Services)+len(each.After) > 0 ||
		each.Checkpoint != nil || each.EachCheckpoint != nil {
		return nil, invalidFieldError(subjobs.EachCheckpointField, "the job for each checkpoint must be a single batch job without dependencies, services or checkpoints")
	}
	derived := a.deriveEvaluation(spec)
	f := checkJobSpec(derived)
	if f == nil {
		f = cmp.Or(checkSchedulingSpec(derived), admission.CheckReleasedEvaluation(a.txn, derived, who.user))
	}
	if a.txn.Supports(stateversion.InnerJobs) {
		if f != nil {
			return nil, subjobs.WrapFault(subjobs.EachCheckpointField, each, f)
		}
		return spec, nil
	}
	if f == nil {
		derived, f = a.resolveInputs(derived, who)
	}
	if f != nil {
		return nil, withField(f, subjobs.EachCheckpointField+"."+cmp.Or(f.Field, "name"))
	}
	if spec.Cron != nil { // each run resolves the inputs
		return spec, nil
	}
	spec = proto.CloneOf(spec)
	spec.EachCheckpoint.Roles = derived.Roles
	return spec, nil
}

// evaluateCheckpoint submits the evaluation of a job's new checkpoint. A rejection does not affect the
// checkpoint, and is recorded as an event. The job must have a usable step.
func (a *applier) evaluateCheckpoint(job *pb.Job) *pb.Fault {
	if job.Spec.EachCheckpoint == nil || !a.txn.Supports(stateversion.Evaluations) {
		return nil
	}
	step := state.NewestUsableStep(a.txn.SavedSteps(job.Id))
	if step.Epoch == 0 || bytes.Equal(job.Evaluated, step.Identity()) {
		return nil
	}
	// After a restore, a job can get a checkpoint while it waits for the job that writes its inputs.
	if len(job.BlockedBy) > 0 && a.txn.Supports(stateversion.InnerJobs) {
		return nil
	}
	job = state.CopyJob(job)
	job.Evaluated = step.Identity()
	if f := a.txn.PutJob(job); f != nil {
		return f
	}
	before := a.txn.Savepoint()
	if f := a.submitEvaluation(job, step); f != nil {
		a.txn.Rollback(before)
		text := truncateText(a.txn.Textf("no job was submitted for the checkpoint at step %d: %s", step.Step, f.Message))
		a.txn.ReplaceEvent(&pb.Event{Kind: "checkpoint.not_evaluated", JobId: job.Id, Message: text})
		return a.recordRejection(job.Id, a.txn.Textf("evaluation %q was rejected for the checkpoint at step %d: %s", state.JobName(job.Spec.EachCheckpoint), step.Step, f.Message))
	}
	return nil
}

func (a *applier) submitEvaluation(job *pb.Job, step *state.SavedStep) *pb.Fault {
	if len(a.txn.UnfinishedOwnedJobs(state.OwnerLink{JobID: job.Id, Relation: state.Evaluation})) >= limits.Evaluations {
		return limitError("", "the jobs for %d earlier checkpoints have not finished", limits.Evaluations)
	}
	spec := a.deriveEvaluation(job.Spec)
	spec.Resume, spec.StoreResume = &pb.ResumeSpec{Job: job.Id, Step: step.Step}, nil
	if a.txn.Supports(stateversion.InnerJobs) {
		// The inputs have versions, but the owner may have lost access to them.
		if _, f := a.resolveInputs(spec, jobActor(job)); f != nil {
			return f
		}
	}
	created := &pb.Result{}
	if f := a.createJob(submitRequest{by: jobActor(job), origin: admission.Evaluation, evaluates: job.Id}, spec, nil, created); f != nil {
		return f
	}
	return a.inheritCheckpoint(a.txn.Job(created.JobId), step.Ranks)
}

// recordEvaluationMetrics copies a finished evaluation's results to its run, which can be archived
// at another time. An unsuccessful evaluation does not count, because its values may be partial.
func (a *applier) recordEvaluationMetrics(evaluation *pb.Job) *pb.Fault {
	if !a.txn.Supports(stateversion.EvaluationMetrics) || evaluation.State != pb.JobState_JOB_STATE_SUCCEEDED || evaluation.Metrics == nil {
		return nil
	}
	run := a.txn.Job(evaluation.Evaluates)
	if run == nil { // archived at an earlier state version
		return nil
	}
	run = state.CopyJob(run)
	run.EvaluationMetrics = runmetrics.AddEvaluation(run.EvaluationMetrics, evaluation)
	if f := a.txn.PutJob(run); f != nil {
		return f
	}
	return a.rankEvaluatedRun(run)
}

// releaseEvaluatedCheckpoint deletes a finished evaluation's records of its checkpoint.
func (a *applier) releaseEvaluatedCheckpoint(job *pb.Job) *pb.Fault {
	if job.Evaluates == "" {
		return nil
	}
	a.txn.DeleteJobCheckpoints(job.Id)
	return a.refreshSavedStep(job.Id)
}

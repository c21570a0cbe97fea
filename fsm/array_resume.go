package fsm

import (
	"slices"

	"google.golang.org/protobuf/proto"

	"llmos/fsm/admission"
	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/runmetrics"
)

// This file continues a job array. Each element resumes from the same index of an earlier array.

// resolveArrayResume checks that the array in spec can continue source, and returns a copy of spec
// that names source by its ID.
func (a *applier) resolveArrayResume(spec *pb.JobSpec, source *pb.Job) (*pb.JobSpec, *pb.Fault) {
	if source.Spec.Array == nil || spec.Resume.Step != 0 {
		return nil, withHint(invalidFieldError("resume", "a job array can resume only from the latest checkpoints of another job array"),
			"name a job array without a step, or resume the checkpoint in a single job")
	}
	hint := "to continue its unfinished runs, run: llmos run --continue " + source.Id
	isEqual := func(x, y *pb.SweepParameter) bool { return proto.Equal(x, y) }
	if !slices.EqualFunc(spec.Array.Parameters, source.Spec.Array.Parameters, isEqual) {
		return nil, fieldConflictError("resume", hint, "cannot resume from job array %s, which has other parameters", source.Id)
	}
	for index := range a.arrayIndices(spec.Array).All() {
		if a.txn.Job(state.ChildJobID(source.Id, index)) == nil {
			return nil, fieldConflictError("resume", "omit that index, or start from scratch", "index %d of job array %s does not exist or has been archived", index, source.Id)
		}
	}
	spec = proto.CloneOf(spec)
	spec.Resume.Job = source.Id
	return spec, nil
}

// resolveElementResume returns the ticket of an array's element, and the checkpoint from which the
// element starts. An element without a checkpoint keeps the shared ticket.
func (a *applier) resolveElementResume(array *pb.Job, index int32, shared admission.Ticket) (admission.Ticket, []*pb.Checkpoint) {
	if array.Spec.Resume == nil {
		return shared, nil
	}
	sourceID := state.ChildJobID(array.Spec.Resume.Job, index)
	step := state.NewestUsableStep(a.txn.SavedSteps(sourceID))
	if step == nil {
		return shared, nil
	}
	return shared.WithResume(&pb.ResumeSpec{Job: sourceID, Step: step.Step}), step.Ranks
}

// storedElementResume returns the checkpoint in a store from which an array's element starts, or nil if
// the store has nothing newer than the nodes.
func (a *applier) storedElementResume(array *pb.Job, index int32) *pb.StoredVersion {
	if array.Spec.Resume == nil {
		return nil
	}
	source := a.txn.Job(state.ChildJobID(array.Spec.Resume.Job, index))
	return a.storedResume(source, state.NewestUsableStep(a.txn.SavedSteps(source.Id)))
}

// inheritedEvaluationMetrics returns the scores that an array's element takes from the element that
// it continues. It omits the scores after the resumed step, because the element repeats those steps.
func (a *applier) inheritedEvaluationMetrics(array *pb.Job, index int32) []*pb.EvaluationMetric {
	if array.Spec.Resume == nil {
		return nil
	}
	source := a.txn.Job(state.ChildJobID(array.Spec.Resume.Job, index))
	local := state.NewestUsableStep(a.txn.SavedSteps(source.Id))
	if stored := a.storedResume(source, local); stored != nil {
		return runmetrics.EvaluationsUpTo(source.EvaluationMetrics, stored.Number)
	}
	if local == nil {
		return nil
	}
	return runmetrics.EvaluationsUpTo(source.EvaluationMetrics, local.Step)
}

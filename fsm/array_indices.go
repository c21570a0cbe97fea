package fsm

import (
	"fmt"
	"slices"

	"google.golang.org/protobuf/proto"

	"llmos/fsm/state"
	"llmos/fsm/stateversion"
	"llmos/proto/indices"
	pb "llmos/proto/llmos/v1"
)

// arrayIndices returns the indices of an array job's tasks. Explicit index lists are ignored before
// stateversion.ArrayIndices, because a leader running the previous release can write such lists to the
// log before the cluster supports them.
func (a *applier) arrayIndices(array *pb.ArraySpec) indices.Set {
	if !a.txn.Supports(stateversion.ArrayIndices) {
		return indices.First(array.GetCount())
	}
	return indices.Of(array)
}

// checkArrayIndices checks that an array's index lists parse and agree with its count.
func (a *applier) checkArrayIndices(array *pb.ArraySpec) *pb.Fault {
	if !a.txn.Supports(stateversion.ArrayIndices) || array == nil {
		return nil
	}
	for _, input := range []struct{ field, text string }{{"array.indices", array.GetIndices()}, {"array.whole", array.GetWhole()}} {
		if _, err := indices.Parse(input.text); input.text != "" && err != nil {
			return invalidFieldError(input.field, "invalid array indices: %v", err)
		}
	}
	if n := indices.Of(array).Count(); n != int(array.GetCount()) {
		return invalidFieldError("array.count", "the array count is %d, but the array lists %d indices", array.GetCount(), n)
	}
	return nil
}

// arraySpecBytes returns the total size of the specs of all array tasks. The index lists and the
// parameters of a sweep are excluded, because only the parent job stores them.
func (a *applier) arraySpecBytes(encoded int, array *pb.ArraySpec) int {
	if a.txn.Supports(stateversion.ArrayIndices) {
		encoded -= len(array.GetIndices()) + len(array.GetWhole())
	}
	if a.txn.Supports(stateversion.Experiments) {
		encoded -= proto.Size(&pb.ArraySpec{Parameters: array.GetParameters()})
	}
	return encoded * int(array.GetCount())
}

// isPerIndexDependency reports whether d makes each array task wait for the task with the same
// index in another array job.
func (a *applier) isPerIndexDependency(d *pb.Dependency) bool {
	return d.Each && a.txn.Supports(stateversion.ArrayIndices)
}

// checkPerIndexDependency checks that every array task of spec has a counterpart with the same
// index in the array job on, and that at least one array task could still start.
func (a *applier) checkPerIndexDependency(spec *pb.JobSpec, d *pb.Dependency, on *pb.Job, field string) *pb.Fault {
	if spec.Array == nil || on.GetSpec().GetArray() == nil {
		return withHint(invalidFieldError(field, "a per-index dependency requires both jobs to be job arrays"), "to wait for the whole job %s, use the condition ok", on.Id)
	}
	var missing []int32
	canStart := false
	for n := range a.arrayIndices(spec.Array).All() {
		c := a.txn.Job(state.ChildJobID(on.Id, n))
		if c == nil {
			missing = append(missing, n)
		}
		canStart = canStart || c != nil && (!state.IsJobFinished(c.State) || a.isDependencySatisfied(d.Kind, c))
	}
	switch {
	case len(missing) > 0:
		return withHint(invalidFieldError(field, "job array %s does not have the indices %s that this job's per-index dependency needs", on.Id, indices.From(missing).Text(maxNamesInMessage)),
			"give both arrays the same indices, or wait for the whole array %s with the condition ok", on.Id)
	case !canStart:
		return withField(conflictError(fmt.Sprintf("run %s again", state.JobName(on.Spec)), "the array jobs of %s have already finished and none met the dependency condition, so this job would never start", on.Id), field)
	}
	return nil
}

// arrayTaskBlockers returns blocked, the blockers of the whole array, plus the per-index blockers
// of array task n. A dependency that already finished with the wrong outcome is included, so that
// propagatePending cancels the array task just as if the dependency had finished later.
func (a *applier) arrayTaskBlockers(spec *pb.JobSpec, n int32, blocked []string) []string {
	blocked = slices.Clip(blocked)
	for _, d := range spec.After {
		if !a.isPerIndexDependency(d) {
			continue
		}
		on := a.txn.Job(state.ChildJobID(d.Job, n))
		if !(state.IsJobFinished(on.GetState()) && a.isDependencySatisfied(d.Kind, on)) && !slices.Contains(blocked, on.GetId()) {
			blocked = append(blocked, on.GetId())
		}
	}
	return blocked
}

package submit

import (
	"context"
	"fmt"
	"slices"

	"google.golang.org/protobuf/proto"

	"llmos/proto/client"
	"llmos/proto/fault"
	"llmos/proto/indices"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/subjobs"
)

// This file makes a rerun independent of the jobs that the original job waited for. The servers can
// archive a finished job at any time, and reject a dependency on an archived job.

// dropSettledDependencies removes the dependencies that are already met or have been deleted.
func dropSettledDependencies(ctx context.Context, c JobQuerier, original *pb.Job, spec *pb.JobSpec) error {
	var kept []*pb.Dependency
	for _, d := range spec.After {
		view, err := c.GetJob(ctx, &pb.GetJobRequest{JobId: d.Job})
		if fault.Kind(err) == pb.ErrorKind_ERROR_KIND_NOT_FOUND {
			if name := unresolvedInput(spec); name != "" {
				return conflictErrorf("input %s may be an output of job %s, which has been deleted", name, d.Job).
					Hint("submit the job file again with an exact version, such as %s@1", name)
			}
			continue
		}
		if err != nil {
			return err
		}
		wasPlaced := original.Epoch > 0
		isMet := wasPlaced || meetsCondition(view.Job, d)
		if !wasPlaced && d.Each {
			isMet, err = isMetForEachIndex(ctx, c, view.Job, d, spec.Array)
			if err != nil {
				return err
			}
		}
		if !isMet || writesUnresolvedInput(view.Job, spec) {
			kept = append(kept, d)
		}
	}
	spec.After = kept
	return nil
}

// RestorePerIndexDependencies prepares the rerun of job id for other indices or dependencies. A
// per-index dependency may be unmet for other indices, and gives each index its own inputs.
func RestorePerIndexDependencies(ctx context.Context, c JobQuerier, id string, spec *pb.JobSpec) error {
	view, err := c.GetJob(ctx, &pb.GetJobRequest{JobId: id})
	if err != nil || !slices.ContainsFunc(view.Job.Spec.After, (*pb.Dependency).GetEach) {
		return err
	}
	original := proto.CloneOf(view.Job.Spec)
	spec.After = original.After
	originalRoles := subjobs.Roles(original)
	for i, role := range subjobs.Roles(spec) {
		role.Inputs = originalRoles[i].Inputs
	}
	return nil
}

// meetsCondition reports whether job has finished in the way that d requires.
func meetsCondition(job *pb.Job, d *pb.Dependency) bool {
	switch d.Kind {
	case pb.DependencyKind_DEPENDENCY_KIND_ANY:
		return client.Finished(job.State)
	case pb.DependencyKind_DEPENDENCY_KIND_FAILED:
		failedUpstream := job.State == pb.JobState_JOB_STATE_CANCELLED && !job.Skipped && !job.StopRequested
		return job.State == pb.JobState_JOB_STATE_FAILED || failedUpstream
	}
	return job.State == pb.JobState_JOB_STATE_SUCCEEDED
}

// isMetForEachIndex reports whether the array upstream meets d for every index of rerun.
func isMetForEachIndex(ctx context.Context, c JobQuerier, upstream *pb.Job, d *pb.Dependency, rerun *pb.ArraySpec) (bool, error) {
	if upstream.CopiesFailed == 0 || !client.Finished(upstream.State) {
		return meetsCondition(upstream, d), nil
	}
	for index := range indices.Of(rerun).All() {
		element, err := findElement(ctx, c, upstream.Id, index)
		if element == nil || !meetsCondition(element, d) {
			return false, err
		}
	}
	return true, nil
}

// writesUnresolvedInput reports whether the servers need producer to resolve an input of spec.
func writesUnresolvedInput(producer *pb.Job, spec *pb.JobSpec) bool {
	for _, role := range subjobs.Roles(spec) {
		for _, in := range role.Inputs {
			if in.Artifact.GetVersion() == 0 && writesArtifact(producer.Spec, in.Artifact) {
				return true
			}
		}
	}
	return false
}

// copyElementInputs takes missing input versions from the elements of an array, because only the
// elements store the versions that dependencies published. An input that differs by index stays
// unresolved.
func copyElementInputs(ctx context.Context, c JobQuerier, arrayID string, spec *pb.JobSpec) error {
	if unresolvedInput(spec) == "" {
		return nil
	}
	rerun := indices.Of(spec.Array)
	first, err := findElement(ctx, c, arrayID, rerun.Min())
	if first == nil {
		return err
	}
	last, err := findElement(ctx, c, arrayID, rerun.Max())
	if last == nil {
		return err
	}
	firstRoles := subjobs.Roles(first.Spec)
	lastRoles := subjobs.Roles(last.Spec)
	for i, role := range subjobs.Roles(spec) {
		for k, in := range firstRoles[i].Inputs {
			if proto.Equal(in, lastRoles[i].Inputs[k]) {
				role.Inputs[k] = proto.CloneOf(in)
			}
		}
	}
	return nil
}

// findElement returns an element of an array, or nil if the element has been deleted.
func findElement(ctx context.Context, c JobQuerier, arrayID string, index int32) (*pb.Job, error) {
	view, err := c.GetJob(ctx, &pb.GetJobRequest{JobId: fmt.Sprintf("%s_%d", arrayID, index)})
	if fault.Kind(err) == pb.ErrorKind_ERROR_KIND_NOT_FOUND {
		return nil, nil
	}
	return view.GetJob(), err
}

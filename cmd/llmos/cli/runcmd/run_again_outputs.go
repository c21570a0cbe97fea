package runcmd

import (
	"cmp"
	"context"
	"slices"
	"strings"

	"llmos/cmd/llmos/cli/clibase"
	"llmos/cmd/llmos/cli/jobview"
	"llmos/proto/indices"
	pb "llmos/proto/llmos/v1"
)

// linkRerunOutputs makes the outputs of spec complete those of the array that spec reruns. id is that array or
// one of its jobs. arrayFlag is the value of --array.
func linkRerunOutputs(ctx context.Context, s *clibase.Session, id, arrayFlag string, spec *pb.JobSpec) error {
	outputs := allOutputs(spec)
	for _, out := range outputs {
		out.Completes = ""
	}
	if spec.Array == nil || jobview.IsSweep(spec) || len(outputs) == 0 {
		return nil
	}
	view, err := s.GetJob(ctx, &pb.GetJobRequest{JobId: id})
	if err == nil && view.Job.Parent != "" {
		view, err = s.GetJob(ctx, &pb.GetJobRequest{JobId: view.Job.Parent})
	}
	if err != nil {
		return err
	}
	earlier := view.Job
	if earlier.Spec.Array == nil || !selectsEarlierIndices(arrayFlag, spec.Array, earlier.Spec.Array) {
		return nil
	}
	// The indices must divide the work as before, and the output must have all of them.
	if whole := indices.Whole(earlier.Spec.Array); whole.Count() > indices.Of(spec.Array).Count() {
		spec.Array.Whole = whole.String()
	}
	for _, out := range outputs {
		for _, old := range allOutputs(earlier.Spec) {
			if old.Artifact == out.Artifact && !out.ByCopy {
				out.Completes = cmp.Or(old.Completes, earlier.Id)
			}
		}
	}
	return nil
}

func allOutputs(spec *pb.JobSpec) (all []*pb.OutputSpec) {
	for _, role := range spec.Roles {
		all = append(all, role.Outputs...)
	}
	return all
}

// selectsEarlierIndices reports whether a rerun repeats some of the earlier work. A plain number in --array
// starts a new array of that size.
func selectsEarlierIndices(arrayFlag string, rerun, earlier *pb.ArraySpec) bool {
	list, _, _ := strings.Cut(arrayFlag, "%")
	if list != "" && !strings.ContainsAny(list, ",-") {
		return false
	}
	whole := slices.Collect(indices.Whole(earlier).All())
	for index := range indices.Of(rerun).All() {
		if _, found := slices.BinarySearch(whole, index); !found {
			return false
		}
	}
	return true
}

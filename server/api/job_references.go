package api

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"llmos/fsm/state"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/server/auth"
)

// jobReference is a job ID or name in a field of a spec.
type jobReference struct{ field, job string }

// jobReferences returns the references in spec that the state machine resolves.
func jobReferences(spec *pb.JobSpec) (refs []jobReference) {
	for i, d := range spec.After {
		refs = append(refs, jobReference{fmt.Sprintf("after[%d].job", i), d.GetJob()})
	}
	if spec.Resume != nil {
		refs = append(refs, jobReference{"resume", spec.Resume.Job})
	}
	if name := followedName(spec); name != "" {
		refs = append(refs, jobReference{"service.weights", name})
	}
	for _, service := range spec.Services {
		if name := followedName(service); name != "" && name != state.JobName(spec) {
			refs = append(refs, jobReference{"services", name})
		}
	}
	return refs
}

func followedName(service *pb.JobSpec) string {
	weights := service.GetService().GetWeights()
	return weights.GetFollow() + weights.GetJob()
}

// checkJobReferences calls auth.CheckJobReference for each reference in spec. It skips the names of
// the earlier jobs of the same request, because those jobs will be the caller's newest.
func checkJobReferences(ctx context.Context, st *state.State, spec *pb.JobSpec, earlier []*pb.SubmitJobRequest) error {
	queue := state.JobQueue(spec)
	for _, ref := range jobReferences(spec) {
		name, _, _ := strings.Cut(ref.job, "_")
		hasName := func(req *pb.SubmitJobRequest) bool { return state.JobName(req.Spec) == name }
		if slices.ContainsFunc(earlier, hasName) {
			continue
		}
		if err := auth.CheckJobReference(ctx, st, ref.job, queue); err != nil {
			return fault.From(err).At(ref.field, 0)
		}
	}
	return nil
}

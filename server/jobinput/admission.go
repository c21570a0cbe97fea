package jobinput

import (
	"context"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/subjobs"
	"llmos/server/jobspec"
)

// settledFields are the fields of a job that the steps before its submission do not change.
var settledFields = []string{"queue", "priority", "reservation", "secrets", "resources"}

// CheckBeforeImport returns the error with which the servers would reject a job whatever its inputs are, so
// that a rejected job downloads and stores nothing. The job's code and inputs are not final yet, so other
// errors are left to the submission.
func (r *Resolver) CheckBeforeImport(ctx context.Context, spec *pb.JobSpec, imports []jobspec.Import) error {
	if r.DryRun || r.InTask || !hasImport(spec, imports) {
		return nil
	}
	plain := proto.CloneOf(spec)
	plain.After = nil // the other jobs of a pipeline do not exist yet
	for _, role := range subjobs.Roles(plain) {
		role.Inputs = nil
		removeMissingInputs(role)
	}
	ctx, cancel := context.WithTimeout(ctx, r.Timeout)
	defer cancel()
	_, err := r.API.PlanJob(ctx, &pb.PlanJobRequest{Spec: plain})
	if err == nil || !isSettledRejection(fault.From(err).Fault) {
		return nil
	}
	return err
}

func hasImport(spec *pb.JobSpec, imports []jobspec.Import) bool {
	return slices.ContainsFunc(subjobs.Roles(spec), func(role *pb.RoleSpec) bool {
		return slices.ContainsFunc(imports, func(m jobspec.Import) bool { return !m.IsArtifact() && slices.Contains(role.Inputs, m.Input) })
	})
}

func isSettledRejection(f *pb.Fault) bool {
	switch f.Kind {
	case pb.ErrorKind_ERROR_KIND_DENIED, pb.ErrorKind_ERROR_KIND_INVALID, pb.ErrorKind_ERROR_KIND_NOT_FOUND:
		path := strings.FieldsFunc(f.Field, func(r rune) bool { return r == '.' || r == '[' })
		return slices.ContainsFunc(path, func(name string) bool { return slices.Contains(settledFields, name) })
	}
	return false
}

package jobinput

import (
	"cmp"
	"context"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	"llmos/fsm/state"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/subjobs"
	"llmos/server/jobspec"
)

// This file finds the rejections of a job that its imports and its code cannot change.

var (
	// preparedFields are the fields that a client may still change before the submission.
	preparedFields = []string{"workdir", "command", "args", "env", "code", "weights"}
	// independentFields are the fields whose validity depends on no prepared field.
	independentFields = []string{"queue", "priority", "reservation", "secrets", "resources", "store", "user"}
)

// Submission describes how a job will be submitted.
type Submission struct {
	InPipeline   bool // the job can refer to jobs and outputs that do not exist yet
	HasRequestID bool // the request can repeat one that has succeeded
}

// CheckBeforeImport returns the error with which the servers would reject a job whatever its inputs are, so
// that a rejected job downloads and stores nothing. The job's code and inputs are not final yet, so errors
// that concern them are left to the submission.
func (r *Resolver) CheckBeforeImport(ctx context.Context, spec *pb.JobSpec, imports []jobspec.Import, how Submission) error {
	if r.DryRun || r.InTask || !hasImport(spec, imports) {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, r.Timeout)
	defer cancel()
	plain := withoutUnresolvedReferences(spec, imports, how)
	// A repeated request succeeds even if the nodes are gone by now.
	_, err := r.API.PlanJob(ctx, &pb.PlanJobRequest{Spec: proto.CloneOf(plain), RejectImpossible: !how.HasRequestID})
	if err != nil && isSettledRejection(fault.From(err).Fault) {
		return err
	}
	if spec.Service != nil || how.HasRequestID { // the job with that name may be this one
		return nil
	}
	if err := r.checkNameIsFree(ctx, spec); err != nil {
		return err
	}
	if err := r.checkInputsExist(ctx, plain); err != nil {
		return err
	}
	return r.checkResumedJobExists(ctx, plain)
}

func hasImport(spec *pb.JobSpec, imports []jobspec.Import) bool {
	return slices.ContainsFunc(subjobs.Roles(spec), func(role *pb.RoleSpec) bool {
		return slices.ContainsFunc(role.Inputs, func(in *pb.InputSpec) bool { return isImported(in, imports) })
	})
}

func isImported(in *pb.InputSpec, imports []jobspec.Import) bool {
	return slices.ContainsFunc(imports, func(m jobspec.Import) bool { return m.Input == in && !m.IsArtifact() })
}

// withoutUnresolvedReferences returns a copy of spec without the inputs and jobs that may not exist yet.
func withoutUnresolvedReferences(spec *pb.JobSpec, imports []jobspec.Import, how Submission) *pb.JobSpec {
	plain := proto.CloneOf(spec)
	if how.InPipeline {
		plain.After = nil
		plain.Resume = nil
	}
	originals := subjobs.Roles(spec)
	for i, role := range subjobs.Roles(plain) {
		for k, in := range originals[i].Inputs {
			if how.InPipeline || isImported(in, imports) || isNumbered(in.Artifact) {
				role.Inputs[k].Artifact = nil
			}
		}
		removeMissingInputs(role)
	}
	return plain
}

func isSettledRejection(f *pb.Fault) bool {
	path := strings.FieldsFunc(f.Field, func(r rune) bool { return r == '.' || r == '[' })
	concerns := func(fields []string) bool {
		return slices.ContainsFunc(path, func(name string) bool { return slices.Contains(fields, name) })
	}
	switch f.Kind {
	case pb.ErrorKind_ERROR_KIND_INVALID:
		return concerns(independentFields)
	case pb.ErrorKind_ERROR_KIND_DENIED, pb.ErrorKind_ERROR_KIND_NOT_FOUND, pb.ErrorKind_ERROR_KIND_NO_CAPACITY:
		return len(path) > 0 && !concerns(preparedFields)
	}
	return false
}

// checkNameIsFree rejects the name of an unfinished job, which a dry run accepts.
func (r *Resolver) checkNameIsFree(ctx context.Context, spec *pb.JobSpec) error {
	if spec.Name == "" {
		return nil
	}
	view, _ := r.API.GetJob(ctx, &pb.GetJobRequest{JobId: spec.Name}) // after an error, the submission decides
	job := view.GetJob()
	if job.GetSpec().GetName() != spec.Name || state.IsJobFinished(job.State) || state.JobQueue(job.Spec) != cmp.Or(spec.Queue, state.DefaultQueue) {
		return nil
	}
	return fault.New(pb.ErrorKind_ERROR_KIND_CONFLICT, "the name %q is already used by the unfinished job %s", spec.Name, job.Id).
		Hint("choose another name, or stop the existing job: llmos stop %s", job.Id).At("name", 0)
}

// checkInputsExist rejects an unknown artifact, which a dry run accepts. A job that starts later may name an
// artifact that does not exist yet.
func (r *Resolver) checkInputsExist(ctx context.Context, spec *pb.JobSpec) error {
	if len(spec.After) > 0 || spec.Cron != nil {
		return nil
	}
	for _, role := range spec.Roles {
		for _, in := range role.Inputs {
			_, err := r.API.ListArtifacts(ctx, &pb.ListArtifactsRequest{Name: in.Artifact.Name, AsQueue: spec.Queue, VersionLimit: 1})
			if fault.Kind(err) == pb.ErrorKind_ERROR_KIND_NOT_FOUND {
				return err
			}
		}
	}
	return nil
}

// checkResumedJobExists rejects a resume from an unknown job, which a dry run accepts.
func (r *Resolver) checkResumedJobExists(ctx context.Context, spec *pb.JobSpec) error {
	name := spec.Resume.GetJob()
	if name == "" {
		return nil
	}
	if _, err := r.API.GetJob(ctx, &pb.GetJobRequest{JobId: name}); fault.Kind(err) == pb.ErrorKind_ERROR_KIND_NOT_FOUND {
		return fault.From(err).At("resume", 0)
	}
	return nil
}

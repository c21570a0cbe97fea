package submit

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	"llmos/proto/client"
	"llmos/proto/fault"
	"llmos/proto/indices"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/subjobs"
)

// JobQuerier is the subset of the cluster API that BuildRerunSpec uses.
type JobQuerier interface {
	GetJob(context.Context, *pb.GetJobRequest, ...grpc.CallOption) (*pb.JobView, error)
	ExplainJob(context.Context, *pb.ExplainJobRequest, ...grpc.CallOption) (*pb.Explanation, error)
}

func conflictErrorf(format string, args ...any) *fault.Error {
	return fault.New(pb.ErrorKind_ERROR_KIND_CONFLICT, format, args...)
}

// RerunOptions are the options of BuildRerunSpec.
type RerunOptions struct {
	Now time.Time
	// ReplacesIndices is true if the caller selects the indices itself. An array that has succeeded can
	// then be rerun too.
	ReplacesIndices bool
}

// BuildRerunSpec returns a spec that reruns the job with the given ID or name. The rerun uses the
// same input versions as the original.
func BuildRerunSpec(ctx context.Context, c JobQuerier, name string, o RerunOptions) (*pb.JobSpec, error) {
	view, err := c.GetJob(ctx, &pb.GetJobRequest{JobId: name})
	if err != nil {
		return nil, err
	}
	job := view.GetJob()
	spec := proto.CloneOf(job.GetSpec())
	switch {
	case view.EnvHidden:
		return nil, conflictErrorf("cannot rerun job %s: its environment variables are visible only to its owner and to operators", job.Id).Hint("ask the job's owner for the job file")
	case spec.GetService() != nil:
		return nil, conflictErrorf("cannot rerun %s, which is a service or a replica of a service", job.Id).Hint("to update or redeploy a service, run: llmos serve FILE")
	case spec.Cron != nil:
		return nil, conflictErrorf("cannot rerun %s, which is a cron job", job.Id).Hint("name one of its runs instead, as in: llmos run --again %s_0", job.Id)
	case spec.Array != nil && job.State == pb.JobState_JOB_STATE_STOPPING: // the rerun would omit the stopping elements
		return nil, conflictErrorf("cannot rerun job array %s, which is still stopping", job.Id).Hint("to wait for the job array, run: llmos wait %s", job.Id)
	case spec.Array != nil:
		if !o.ReplacesIndices || job.State != pb.JobState_JOB_STATE_SUCCEEDED {
			if spec.Array, err = arraySpecForFailedIndices(ctx, c, job); err != nil {
				return nil, err
			}
		}
		if err := copyElementInputs(ctx, c, job.Id, spec); err != nil {
			return nil, err
		}
	case !client.Finished(job.State):
		return nil, conflictErrorf("cannot rerun job %s, which has not finished", job.Id).Hint("wait for the job to finish, or stop the job with: llmos stop %s", job.Id)
	case job.Parent != "":
		if err := adjustSpecForChildJob(ctx, c, job, spec); err != nil {
			return nil, err
		}
	}
	usePinnedImages(job, spec)
	if spec.DeadlineMs <= o.Now.UnixMilli() {
		spec.DeadlineMs = 0 // the deadline has passed
	}
	if err := copyServiceInputs(ctx, c, view.ServiceIds, spec); err != nil {
		return nil, err
	}
	return spec, dropSettledDependencies(ctx, c, job, spec)
}

// usePinnedImages replaces the tags in spec with the digests that job has run.
func usePinnedImages(job *pb.Job, spec *pb.JobSpec) {
	for _, role := range subjobs.Roles(spec) {
		for _, pinned := range job.Images {
			if pinned.Name == role.Image && pinned.Image != nil {
				role.Image = pinned.Image.Reference
			}
		}
	}
}

// ContinueFrom makes spec, a result of BuildRerunSpec, start from the checkpoints of the job with
// the given ID.
func ContinueFrom(ctx context.Context, c JobQuerier, id string, spec *pb.JobSpec) error {
	spec.Resume = &pb.ResumeSpec{Job: id}
	spec.StoreResume = nil
	if spec.Array == nil {
		return nil
	}
	view, err := c.GetJob(ctx, &pb.GetJobRequest{JobId: id})
	if err != nil {
		return err
	}
	spec.Resume.Job = cmp.Or(view.Job.Parent, id)
	return nil
}

// copyServiceInputs takes missing input versions from the services with the given IDs. Before state
// version 9, only the services stored their versions.
func copyServiceInputs(ctx context.Context, c JobQuerier, ids []string, spec *pb.JobSpec) error {
	if unresolvedInput(spec) == "" {
		return nil
	}
	for _, id := range ids {
		view, err := c.GetJob(ctx, &pb.GetJobRequest{JobId: id})
		if err != nil {
			return err
		}
		for _, service := range spec.Services {
			if service.Name == view.Job.Serving.GetOwner().GetName() {
				service.Roles = view.Job.Spec.Roles
			}
		}
	}
	return nil
}

// arraySpecForFailedIndices returns an array spec with only the indices that finished without
// success.
func arraySpecForFailedIndices(ctx context.Context, c JobQuerier, job *pb.Job) (*pb.ArraySpec, error) {
	why, err := c.ExplainJob(ctx, &pb.ExplainJobRequest{JobId: job.Id})
	if err != nil {
		return nil, err
	}
	which, err := indices.Parse(why.GetFailedIndices())
	switch {
	case err != nil && job.CopiesFailed > 0:
		return nil, conflictErrorf("the cluster no longer stores the failed jobs of job array %s", job.Id).
			Hint("list the indices yourself, as in: llmos run --array 3,7,10")
	case err != nil:
		return nil, conflictErrorf("job array %s has no failed jobs to rerun", job.Id).Hint("to rerun a single array job, name it, as in: llmos run --again %s_%d", job.Id, indices.Of(job.Spec.Array).Min())
	}
	return subsetArraySpec(job.Spec.Array, which), nil
}

// subsetArraySpec returns an array spec for a subset of another array's indices. The spec records
// the original index set, which a program may have used to partition the work.
func subsetArraySpec(of *pb.ArraySpec, which indices.Set) *pb.ArraySpec {
	if slices.Equal(which, indices.Of(of)) {
		return proto.CloneOf(of)
	}
	return &pb.ArraySpec{Indices: which.String(), Parallel: of.Parallel, Whole: indices.Whole(of).String(),
		Parameters: of.Parameters, Metric: of.Metric, Goal: of.Goal, StoredModel: of.StoredModel}
}

// adjustSpecForChildJob adapts the spec of an array job or cron run for a rerun. An array job
// becomes an array with one index. A cron run gets a generated name, so that it does not conflict
// with the cron job.
func adjustSpecForChildJob(ctx context.Context, c JobQuerier, job *pb.Job, spec *pb.JobSpec) error {
	parent, err := c.GetJob(ctx, &pb.GetJobRequest{JobId: job.Parent})
	if err != nil {
		return err
	}
	if array := parent.GetJob().GetSpec().GetArray(); array != nil {
		spec.Array = subsetArraySpec(array, indices.From([]int32{job.ArrayIndex}))
		usePinnedImages(parent.Job, spec)
		if spec.Resume != nil {
			spec.Resume = proto.CloneOf(parent.Job.Spec.Resume)
		}
		return nil
	}
	spec.After = nil // a cron run waits only for the run that it replaces
	if spec.Name != "" {
		spec.Name, spec.GenerateName = "", spec.Name
	}
	return nil
}

// UnpinUpstreamInputs removes the version from each input that one of spec's dependencies writes.
// A rerun with new dependencies then reads their outputs instead of the original job's inputs.
func UnpinUpstreamInputs(ctx context.Context, c JobQuerier, spec *pb.JobSpec) error {
	for _, d := range spec.After {
		if d.Kind == pb.DependencyKind_DEPENDENCY_KIND_FAILED {
			continue
		}
		view, err := c.GetJob(ctx, &pb.GetJobRequest{JobId: d.Job})
		if err != nil {
			return err
		}
		for _, role := range subjobs.Roles(spec) {
			for _, in := range role.Inputs {
				if ref := in.Artifact; writesArtifact(view.GetJob().GetSpec(), ref) {
					in.Artifact = &pb.ArtifactRef{Name: ref.Name, Tag: ref.Tag}
					if in.Layout == pb.InputLayout_INPUT_LAYOUT_MERGED { // the new dependency need not be an array
						in.Layout = pb.InputLayout_INPUT_LAYOUT_UNSPECIFIED
					}
				}
			}
		}
	}
	return nil
}

// writesArtifact reports whether an output of spec has the name and the tag of ref. The name may
// end in an array index or a rank.
func writesArtifact(spec *pb.JobSpec, ref *pb.ArtifactRef) bool {
	for _, role := range spec.GetRoles() {
		for _, out := range role.Outputs {
			suffix, hasPrefix := strings.CutPrefix(ref.GetName(), out.Artifact)
			isNumbered := (out.ByCopy || out.Ranks == pb.OutputRanks_OUTPUT_RANKS_EACH) && strings.HasPrefix(suffix, "-") && strings.Trim(suffix, "-0123456789") == ""
			if hasPrefix && (suffix == "" || isNumbered) && (ref.Tag == "" || ref.Tag == out.Tag) {
				return true
			}
		}
	}
	return false
}

// unresolvedInput returns the name of an input that has no version, or "" if there is none. The
// servers resolve such an input through the job's dependencies.
func unresolvedInput(spec *pb.JobSpec) string {
	for _, role := range subjobs.Roles(spec) {
		for _, in := range role.Inputs {
			if in.Artifact.GetVersion() == 0 {
				return in.Artifact.GetName()
			}
		}
	}
	return ""
}

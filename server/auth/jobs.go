package auth

import (
	"context"
	"strings"

	"llmos/fsm/access"
	"llmos/fsm/state"
	"llmos/proto/fault"
	"llmos/proto/limits"
	pb "llmos/proto/llmos/v1"
)

const maxJobNameLen = 2 * limits.IDBytes // maximum bytes of a job ID or name in a request

// FindAuthorizedJob looks up a live job and checks that the caller may perform action on the job.
// name is a job ID, a job name or a child job such as sweep_3. A name prefers the caller's own job.
func FindAuthorizedJob(ctx context.Context, st *state.State, name string, action *access.Action) (*pb.Job, error) {
	name, err := ResolveJobName(ctx, st, name)
	if err != nil {
		return nil, err
	}
	return FindResolvedJob(ctx, st, name, action)
}

// ResolveJobName validates the job ID or name in a request, and applies PreferOwnJob.
func ResolveJobName(ctx context.Context, st *state.State, name string) (string, error) {
	if name == "" {
		return "", fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "a job name or ID is required").At("job_id", 0)
	}
	if len(name) > maxJobNameLen {
		return "", fault.New(pb.ErrorKind_ERROR_KIND_LIMIT, "the job name is %d bytes long; the limit is %d", len(name), maxJobNameLen).At("job_id", 0)
	}
	return PreferOwnJob(ctx, st, name, JobVisibilityFilter(ctx))
}

// FindResolvedJob is like FindAuthorizedJob, for a result of ResolveJobName.
func FindResolvedJob(ctx context.Context, st *state.State, name string, action *access.Action) (*pb.Job, error) {
	job := newestVisibleJob(ctx, st, name)
	if base, index, found := strings.Cut(name, "_"); job == nil && found { // sweep_3 is child 3 of the newest job named sweep
		if parent := newestVisibleJob(ctx, st, base); parent != nil {
			job = st.Job(parent.Id + "_" + index)
		}
	}
	return AuthorizeFoundJob(ctx, name, action, job)
}

// AuthorizeFoundJob checks that the caller may perform action on job, which was looked up by name.
// A hidden job produces the same error as a nil job.
func AuthorizeFoundJob(ctx context.Context, name string, action *access.Action, job *pb.Job) (*pb.Job, error) {
	if job == nil || !JobVisibilityFilter(ctx)(job) {
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_NOT_FOUND, "there is no job %q", name).
			Hint("to list the jobs, run: llmos ps --all")
	}
	return job, AuthorizeJobAction(ctx, action, job)
}

// newestVisibleJob resolves a job ID or name to the newest job that the caller may see. If the
// caller may see no such job, the result is a hidden job or nil.
func newestVisibleJob(ctx context.Context, st *state.State, name string) *pb.Job {
	found, canSee := st.FindJob(name), JobVisibilityFilter(ctx)
	if found == nil || canSee(found) {
		return found
	}
	for job := range st.JobsMatching(name) {
		if canSee(job) {
			return job
		}
	}
	return found
}

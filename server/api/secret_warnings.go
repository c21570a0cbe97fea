package api

import (
	"context"
	"fmt"
	"slices"

	"llmos/fsm/access"
	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/subjobs"
	"llmos/server/auth"
)

// queueSecretWarnings returns a warning for each queue secret that a job gets instead of a personal
// secret. Only the owner learns whether a personal secret exists. Other users can read the log of a
// task, so the warning for a task does not depend on the owner's secrets.
func queueSecretWarnings(ctx context.Context, st *state.State, job *pb.Job) (warnings []string) {
	caller := auth.FromContext(ctx)
	for _, name := range secretNames(job.GetSpec()) {
		shared := access.FindSecret(st, state.JobQueue(job.Spec), name)
		if shared == nil || slices.Contains(job.PersonalSecrets, name) || caller.UserID() != job.User {
			continue
		}
		path := access.SecretPath(shared.Queue, name)
		personal := st.Secret(state.PersonalScope(job.User), name)
		if caller.ActsForJob() {
			if cause := whyNoPersonalSecret(st, job, name); cause != "" {
				warnings = append(warnings, fmt.Sprintf("the job gets the queue's secret %s, even if its owner has a personal secret of that name, because %s", path, cause))
			}
		} else if access.OwnsSecret(job.User, caller.UserRecord().Limit(), personal) {
			cause := whyPersonalSecretIsUnused(st, job, name)
			warnings = append(warnings, fmt.Sprintf("the job gets the queue's secret %s instead of your personal secret %s, because %s", path, name, cause))
		}
	}
	return warnings
}

// whyNoPersonalSecret returns the reason why a job could not get any personal secret with the given
// name, or "". It reads no secrets.
func whyNoPersonalSecret(st *state.State, job *pb.Job, name string) string {
	if access.HasOtherAuthor(job) {
		return "another user wrote or transferred the job; to use personal secrets, submit the job yourself"
	}
	for owner := range st.Owners(job) {
		if owner.Relation == state.Submitted && !slices.Contains(secretNames(st.Job(owner.JobID).GetSpec()), name) {
			return fmt.Sprintf("the submitting job %s does not use that secret; to pass on a personal secret, submit that job with --secret %[2]s=%[2]s", owner.JobID, name)
		}
	}
	return ""
}

// whyPersonalSecretIsUnused returns the reason why a job does not get an existing personal secret.
func whyPersonalSecretIsUnused(st *state.State, job *pb.Job, name string) string {
	if cause := whyNoPersonalSecret(st, job, name); cause != "" {
		return cause
	}
	if access.FindPersonalSecret(st, job.User, job.Limit, state.JobQueue(job.Spec), name) == nil {
		return "the login that set the secret is limited to other queues, or has more rights than the job's login; set the secret and submit the job with the same login"
	}
	return "the personal secret was not available when the job was submitted; to use the personal secret, submit the job again"
}

// secretNames returns the sorted names of the secrets that a spec and its inner jobs use.
func secretNames(spec *pb.JobSpec) (names []string) {
	if spec == nil {
		return nil
	}
	for _, role := range subjobs.Roles(spec) {
		for _, use := range role.GetSecrets() {
			names = append(names, use.GetSecret())
		}
	}
	slices.Sort(names)
	return slices.Compact(names)
}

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

// queueSecretWarnings explains each queue secret that a job gets although its owner has a personal secret of that
// name. Only the owner gets the warnings.
func queueSecretWarnings(ctx context.Context, st *state.State, job *pb.Job) (warnings []string) {
	caller := auth.FromContext(ctx)
	if caller.ActsForJob() || caller.UserID() != job.GetUser() {
		return nil
	}
	for _, name := range subjobs.SecretNames(job.GetSpec()) {
		shared := access.FindSecret(st, state.JobQueue(job.Spec), name)
		personal := st.Secret(state.PersonalScope(job.User), name)
		ownsPersonal := access.OwnsSecret(job.User, caller.UserRecord().Limit(), personal)
		if shared == nil || !ownsPersonal || slices.Contains(job.PersonalSecrets, name) {
			continue
		}
		warnings = append(warnings, fmt.Sprintf("the job gets the queue's secret %s instead of your personal secret %s, because %s",
			access.SecretPath(shared.Queue, name), name, whyPersonalSecretIsUnused(st, job, name)))
	}
	return warnings
}

// whyPersonalSecretIsUnused returns the reason why a job does not get an existing personal secret.
func whyPersonalSecretIsUnused(st *state.State, job *pb.Job, name string) string {
	if access.HasOtherAuthor(job) {
		return "another user wrote or transferred the job; to use personal secrets, submit the job yourself"
	}
	if access.FindPersonalSecret(st, job.User, job.Limit, state.JobQueue(job.Spec), name) == nil {
		return "the login that set the secret is limited to other queues, or has more rights than the job's login; set the secret and submit the job with the same login"
	}
	return "the personal secret was not available when the job was submitted; to use the personal secret, submit the job again"
}

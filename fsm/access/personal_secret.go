package access

import (
	"slices"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
)

// OwnsSecret reports whether k is a personal secret of a user who acts within limit. The limit must
// cover the credential that set the secret, because a team operator can create a limited credential
// for another user.
func OwnsSecret(user string, limit *pb.RightsLimit, k *pb.Secret) bool {
	if k.GetQueue() != state.PersonalScope(user) || limit.GetOtherAuthor() {
		return false
	}
	if k.Limit == nil {
		return limit == nil
	}
	return !slices.ContainsFunc(k.Limit.Queues, func(queue string) bool { return !limitIncludes(limit, queue) })
}

// FindPersonalSecret returns the personal secret that a user within limit can use in queue, or nil.
// A secret from a limited credential applies only in the queues of that credential.
func FindPersonalSecret(r SecretReader, user string, limit *pb.RightsLimit, queue, name string) *pb.Secret {
	k := r.Secret(state.PersonalScope(user), name)
	if !OwnsSecret(user, limit, k) || !limitIncludes(k.Limit, queue) {
		return nil
	}
	return k
}

// FindJobSecret returns the secret that the tasks of a job receive for a name, or nil. A queue's
// secret does not replace a personal secret that was removed.
func FindJobSecret(r SecretReader, job *pb.Job, name string) *pb.Secret {
	queue := state.JobQueue(job.Spec)
	if slices.Contains(job.PersonalSecrets, name) {
		return FindPersonalSecret(r, job.User, job.Limit, queue, name)
	}
	return FindSecret(r, queue, name)
}

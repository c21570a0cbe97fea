package admission

import (
	"fmt"
	"slices"

	"llmos/fsm/access"
	"llmos/fsm/state"
	"llmos/fsm/stateversion"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/subjobs"
)

// A personalGrant lists the personal secrets that a job receives. Only a spec that the owner
// submits adds names. Every other job inherits the grant of its source.
type personalGrant struct {
	names       []string // see Job.personal_secrets
	otherAuthor bool     // see Job.other_author
}

func (g personalGrant) store(job *pb.Job) {
	job.PersonalSecrets = g.names
	job.OtherAuthor = g.otherAuthor
}

// grantPersonalSecrets returns the grant for a new or changed job. It rejects a change through
// which another user could obtain a personal secret.
func grantPersonalSecrets(r Reader, request Request) (personalGrant, *pb.Fault) {
	if !r.Supports(stateversion.PersonalSecrets) {
		return personalGrant{}, nil
	}
	switch request.Origin {
	case Submission, ServiceUpdate:
		return grantForSpec(r, request)
	case Transfer:
		return personalGrant{otherAuthor: true}, checkQueueReplacesSecrets(r, request.Source)
	}
	source := request.Source
	grant := personalGrant{names: source.GetPersonalSecrets(), otherAuthor: source.GetOtherAuthor()}
	if len(grant.names) == 0 || request.Actor == "" || request.Actor == request.Owner {
		return grant, nil
	}
	// The queue determines who can enter the tasks, and the dependencies determine the inputs.
	sameDependencies := slices.EqualFunc(source.Spec.After, request.Spec.After, func(a, b *pb.Dependency) bool {
		return a.Job == b.Job && a.Kind == b.Kind && a.Each == b.Each
	})
	if request.Origin == Move || !sameDependencies {
		return grant, ownerOnlyError(source)
	}
	return grant, nil
}

// grantForSpec returns the grant for a submission or a service update.
func grantForSpec(r Reader, request Request) (personalGrant, *pb.Fault) {
	var submitter *pb.Job
	if request.TaskID != "" {
		submitter = r.Job(r.Task(request.TaskID).GetJobId())
	}
	submitterLacks := func(name string) bool {
		return request.TaskID != "" && !slices.Contains(submitter.GetPersonalSecrets(), name)
	}
	byOtherUser := request.Origin == ServiceUpdate && request.Actor != request.Owner
	earlier := request.Source.GetPersonalSecrets()
	if len(earlier) > 0 && byOtherUser || slices.ContainsFunc(earlier, submitterLacks) {
		return personalGrant{}, ownerOnlyError(request.Source)
	}
	// The mark is permanent, because a rollback can restore the other user's spec.
	if byOtherUser || submitter.GetOtherAuthor() || request.Source.GetOtherAuthor() {
		return personalGrant{otherAuthor: true}, nil
	}
	if f := checkTaskPassesOnSecrets(r, request, submitter); f != nil {
		return personalGrant{}, f
	}
	names := slices.Concat(earlier, subjobs.SecretNames(request.Spec)) // earlier is for the rollback target
	queue := state.JobQueue(request.Spec)
	names = slices.DeleteFunc(names, func(name string) bool {
		return submitterLacks(name) || access.FindPersonalSecret(r, request.Owner, request.Limit, queue, name) == nil
	})
	slices.Sort(names)
	return personalGrant{names: slices.Compact(names)}, nil
}

// checkTaskPassesOnSecrets returns an error if a name would select the owner's personal secret, but the job of the
// submitting task does not use that name. The new job would otherwise get the queue's secret.
func checkTaskPassesOnSecrets(r Reader, request Request, submitter *pb.Job) *pb.Fault {
	if request.TaskID == "" || !r.Supports(stateversion.QueueSecrets) {
		return nil
	}
	queue := state.JobQueue(request.Spec)
	passed := subjobs.SecretNames(submitter.GetSpec())
	for _, name := range subjobs.SecretNames(request.Spec) {
		shared := access.FindSecret(r, queue, name)
		personal := access.FindPersonalSecret(r, request.Owner, request.Limit, queue, name)
		if shared == nil || personal == nil || slices.Contains(passed, name) {
			continue
		}
		hint := fmt.Sprintf("submit that job with --secret NAME=%s; to use the queue's secret, name it as %s",
			name, access.SecretPath(shared.Queue, name))
		return state.NewFault(pb.ErrorKind_ERROR_KIND_DENIED, hint,
			"the job cannot get the personal secret %s, because the submitting job %s does not use that secret", name, submitter.GetId())
	}
	return nil
}

// checkQueueReplacesSecrets returns an error if a job could not start without its personal secrets.
func checkQueueReplacesSecrets(r Reader, job *pb.Job) *pb.Fault {
	if len(job.GetPersonalSecrets()) == 0 {
		return nil
	}
	f := access.CheckJobSecrets(r, job.Spec, nil)
	if f != nil {
		f.Message = "a transferred job gets no personal secrets, and " + f.Message
	}
	return f
}

func ownerOnlyError(job *pb.Job) *pb.Fault {
	return state.NewFault(pb.ErrorKind_ERROR_KIND_DENIED, "ask the owner, or stop the job and submit it yourself",
		"only the owner can make this change, because %s uses the personal secret %s", job.Id, job.PersonalSecrets[0])
}

package auth

import (
	"context"

	"llmos/fsm/access"
	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
)

// inTaskScope reports whether job is within the caller's scope. A task is limited to its own job
// and the jobs that its job owns, so permission to submit does not let a task stop the owner's
// other jobs or read their logs. The manage permission widens the scope. Other callers have no limit.
func (p *Principal) inTaskScope(job *pb.Job) bool {
	if p.TaskID() == "" || job.GetId() == p.job {
		return true
	}
	st := p.authorizer.src.LocalState()
	return st.IsOwnedBy(job, p.job) || access.ManagesJob(st, st.Task(p.task), job)
}

// MemberID returns the member ID in the caller's certificate.
func (p *Principal) MemberID() string {
	if p == nil {
		return ""
	}
	return p.caller.MemberID
}

// ContextAsJobOwner returns a context for a call that an agent makes on behalf of a task of job.
// Handlers that receive the context check the job's current rights. It returns an error if the
// owner's access was revoked.
func ContextAsJobOwner(ctx context.Context, job *pb.Job, task string) (context.Context, error) {
	by := FromContext(ctx)
	if by == nil {
		return ctx, by.RequirePermission(nil, "", "")
	}
	p, err := by.ForTask(job, task)
	return NewContext(ctx, p), err
}

// ForTask derives the Principal of a task from the Principal of the task's agent. The task has the
// permissions of the job's owner, within the job's limit.
func (p *Principal) ForTask(job *pb.Job, task string) (*Principal, error) {
	return p.forTaskWithin(job, task, access.JobLimit(job))
}

// ForTaskInOwnQueue is like ForTask, but the task has permissions only in the job's queue.
func (p *Principal) ForTaskInOwnQueue(job *pb.Job, task string) (*Principal, error) {
	return p.forTaskWithin(job, task, &pb.RightsLimit{Queues: []string{state.JobQueue(job.Spec)}})
}

func (p *Principal) forTaskWithin(job *pb.Job, task string, limit *pb.RightsLimit) (*Principal, error) {
	own := &Principal{authorizer: p.authorizer, caller: p.caller, user: job.User, onBehalf: true, task: task, job: job.Id, limit: limit}
	return own, own.currentAccess().revoked
}

// ForUser returns a Principal with the current permissions of a user within limit, for work that a
// server does on the user's behalf. It returns an error if the user has lost access.
func (a *Authorizer) ForUser(user string, limit *pb.RightsLimit) (*Principal, error) {
	p := &Principal{authorizer: a, user: user, onBehalf: true, limit: limit}
	return p, p.currentAccess().revoked
}

// MayAct reports whether the current logins of a user let a delegate act in a queue.
func (a *Authorizer) MayAct(kind *access.DelegateKind, user, queue string) bool {
	return kind.MayAct(a.src.LocalState().User(user), queue, a.nowMS())
}

// IsCredentialValid reports whether a user's credential is registered, and is neither revoked nor
// expired.
func (a *Authorizer) IsCredentialValid(id string) bool {
	user, f := a.accessTable().Authenticate(id, a.nowMS())
	return f == nil && !user.IsUnregistered() // the record of an expired credential is eventually deleted
}

// ActsForJob reports whether the call is made on behalf of a job's task.
func (p *Principal) ActsForJob() bool { return p != nil && p.onBehalf }

// TaskID returns the ID of the calling task, or "" if the caller is not a task.
func (p *Principal) TaskID() string {
	if p == nil {
		return ""
	}
	return p.task
}

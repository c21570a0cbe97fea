package auth

import (
	"context"

	"llmos/fsm/access"
	"llmos/fsm/state"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
)

// OnlyQueue returns the queue in which a user with the given roles can submit jobs, if there is
// exactly one and it is not the queue "default". Otherwise it returns "".
func OnlyQueue(roles []*pb.AccessGrant) string {
	only := ""
	for _, grant := range roles {
		if !access.RoleAllows(grant.Role, access.SubmitJobs) {
			continue
		}
		if grant.Queue == access.RootQueue || grant.Queue == state.DefaultQueue || only != "" && only != grant.Queue {
			return ""
		}
		only = grant.Queue
	}
	return only
}

// QueueOrOnlyQueue returns named, or else the result of OnlyQueue for the caller.
func QueueOrOnlyQueue(ctx context.Context, named string) string {
	p := FromContext(ctx)
	if named != "" || p.ActsForJob() || p.UserRecord() == nil || p.IsAllowed(access.SubmitJobs, state.DefaultQueue, "") {
		return named
	}
	return OnlyQueue(p.UserRecord().Roles())
}

// AuthorizeSubmit returns an error unless the caller may submit spec. If update is true, the caller
// must also be allowed to manage the existing service with the same name.
func AuthorizeSubmit(ctx context.Context, st *state.State, spec *pb.JobSpec, update bool) error {
	p, queue := FromContext(ctx), state.JobQueue(spec)
	if err := p.RequirePermission(access.SubmitJobs, queue, ""); err != nil {
		if own := access.DefaultQueueFor(p.UserRecord(), access.SubmitJobs); spec.GetQueue() == "" && own != queue {
			fault.From(err).Hint("specify a queue with --queue %s or with queue: %s in the job file, or set a default with: llmos context queue %s", own, own, own)
		}
		return err
	}
	if err := authorizeInputsAndOutputs(ctx, st, spec); err != nil {
		return err
	}
	job := st.UnfinishedJobByName(queue, spec.GetName())
	switch {
	case !update || job == nil:
		return nil
	case !p.inTaskScope(job):
		return fault.New(pb.ErrorKind_ERROR_KIND_DENIED, "a task can update only the services that its own job submitted, and the name %q is in use by another job", spec.GetName()).
			Hint("choose another name, or ask the service's owner to update the service with llmos serve").At("name", 0)
	}
	return AuthorizeJobAction(ctx, access.ManageJobs, job)
}

// FindReferencedJob resolves the job ID or name in the after or resume field of the caller's job
// in queue. It returns nil if the caller may see no such job.
func FindReferencedJob(ctx context.Context, st *state.State, idOrName, queue string) *pb.Job {
	p := FromContext(ctx)
	return access.FindReferencedJob(st, idOrName, queue, p.UserID(), p.UserRecord)
}

package api

import (
	"cmp"
	"context"
	"time"

	"llmos/fsm/access"
	"llmos/fsm/state"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/server/auth"
	"llmos/server/schedulerinput"
	"llmos/transport"
)

const backfillTimeout = 10 * time.Second // for creating a missing user record

// attachPrincipal returns a context that carries the caller's auth.Principal, which handlers use to
// check permissions.
func (i *authInterceptor) attachPrincipal(ctx context.Context, method string, c callInfo) (context.Context, error) {
	var key []byte
	if !c.forwarded {
		key = transport.PeerKeyHash(ctx)
	}
	principal, err := i.authenticatePrincipal(method, c, key)
	if fault.Kind(err) == pb.ErrorKind_ERROR_KIND_DENIED && !c.forwarded && catchUpWithLeader(ctx, i.b) {
		principal, err = i.authenticatePrincipal(method, c, key)
	}
	if err != nil {
		return ctx, err
	}
	if i.onUnregisteredUser != nil && c.task == "" && principal.IsUnregistered() {
		if _, known := i.backfilled.LoadOrStore(c.caller.MemberID, true); !known {
			go i.onUnregisteredUser(c)
		}
	}
	return auth.NewContext(ctx, principal), nil
}

func (i *authInterceptor) authenticatePrincipal(method string, c callInfo, key []byte) (*auth.Principal, error) {
	principal, err := i.authorizer.Authenticate(c.caller, key)
	if err == nil && c.task != "" {
		principal, err = principalForTask(principal, i.b.LocalState(), c.task, method)
	}
	if err != nil {
		return nil, err
	}
	return principal, cmp.Or(principal.RequireInAnyQueue(methodPolicies[method].action, c.queue), principal.RequireRecentLeader(methodPolicies[method].needsRecentLeader))
}

// requestedQueue returns the queue that a request names, or "" if the request names no queue.
func requestedQueue(req any) string {
	if r, ok := req.(interface{ GetAsQueue() string }); ok && r.GetAsQueue() != "" {
		return r.GetAsQueue()
	}
	switch r := req.(type) {
	case *pb.SubmitJobsRequest:
		if jobs := r.GetJobs(); len(jobs) > 0 {
			return jobs[0].GetSpec().GetQueue()
		}
	case interface{ GetSpec() *pb.JobSpec }:
		return r.GetSpec().GetQueue()
	case interface{ GetQueue() string }:
		return r.GetQueue()
	}
	return ""
}

// backfillUser creates a record for a user whose certificate predates user records, so that
// administrators can list the user and restrict the user's roles. It runs in the background. If it
// fails, the user's next call tries again.
func (i *authInterceptor) backfillUser(c callInfo) {
	ctx, cancel := context.WithTimeout(context.Background(), backfillTimeout)
	defer cancel()
	_, _, isSelf := i.b.Leader()
	var err error
	if isSelf {
		_, err = proposeCommand(ctx, i.b, &pb.Command{Op: &pb.Command_ChangeAccess{ChangeAccess: &pb.ChangeAccess{Change: &pb.ChangeAccess_Meet{Meet: c.caller.MemberID}}}})
	} else if conn, failed := i.b.LeaderConn(ctx); failed != nil {
		err = failed
	} else { // any forwarded call makes the leader create the record
		_, err = pb.NewAccessServiceClient(conn).ListPeople(withForwardedCaller(ctx, c), &pb.ListPeopleRequest{})
		err = fault.Crossed(err, false)
	}
	if err != nil && fault.Kind(err) != pb.ErrorKind_ERROR_KIND_CONFLICT && fault.Kind(err) != pb.ErrorKind_ERROR_KIND_DENIED {
		i.backfilled.Delete(c.caller.MemberID)
	}
}

// newJobHider returns the auth.JobHider for the caller. Any word that looks like a job ID is looked
// up, except the name of a node.
func newJobHider(ctx context.Context, b Backend) *auth.JobHider {
	return JobHiderFor(auth.FromContext(ctx), b)
}

// JobHiderFor returns the JobHider for p, or nil if p may see every job.
func JobHiderFor(p *auth.Principal, b Backend) *auth.JobHider {
	if !p.HasHiddenJobs() {
		return nil
	}
	return auth.NewJobHider(p, func(id string) *pb.Job {
		st := b.LocalState()
		if st.NodeByName(id) != nil {
			return nil
		}
		if job := st.Job(id); job != nil {
			return job
		}
		archived, err := b.Archive().FindJob(id)
		if err != nil {
			return &pb.Job{Spec: &pb.JobSpec{Queue: access.RootQueue}} // hide the ID, because its queue is unknown
		} else if archived == nil || archived.Job.Id != id {
			return nil
		}
		return archived.Job
	})
}

// callerRunAsPolicy returns the Unix accounts that the caller may use in a queue.
func callerRunAsPolicy(ctx context.Context, st *state.State, queue string) schedulerinput.RunAsPolicy {
	p := auth.FromContext(ctx)
	return schedulerinput.RunAsPolicyFor(st, p.AccessTable(), p.UserRecord(), queue)
}

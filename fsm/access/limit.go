package access

import (
	"cmp"
	"iter"
	"slices"
	"strings"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
)

// This file implements rights limits, which keep one user from borrowing the rights of another.
//
// A credential or a job acts as its user, but somebody else may control it. The creator of a token
// can keep a copy, and a job that was transferred still runs its author's code. Such a credential
// or job stores a pb.RightsLimit, and has only the rights that both the user and the limit allow. A
// nil limit allows everything.

// Within returns the user with only the rights that limit allows.
func (u *User) Within(limit *pb.RightsLimit) *User {
	if limit == nil {
		return u
	}
	next := *u
	next.limit, next.bindings = intersectLimits(u.limit, limit), nil
	if next.Account != limit.Account {
		next.Account = ""
	}
	for _, h := range u.bindings {
		if h.role == pb.AccessRole_ACCESS_ROLE_GATEWAY {
			continue
		}
		for _, queue := range limit.Queues {
			if both, ok := commonSubtree(h.queue, queue); ok && !next.hasRole(min(h.role, roleMember), both) {
				next.bindings = append(next.bindings, roleBinding{min(h.role, roleMember), both})
			}
		}
	}
	return &next
}

// Limit returns the limit that was applied to the user's rights, or nil.
func (u *User) Limit() *pb.RightsLimit {
	if u == nil {
		return nil
	}
	return u.limit
}

// commonSubtree returns the root of the subtree that lies within both a and b.
func commonSubtree(a, b string) (queue string, ok bool) {
	if isQueueWithin(a, b) {
		return a, true
	}
	return b, isQueueWithin(b, a)
}

// intersectLimits returns the limit that allows only what both a and b allow.
func intersectLimits(a, b *pb.RightsLimit) *pb.RightsLimit {
	if a == nil {
		return b
	} else if b == nil {
		return a
	}
	var queues []string
	for _, one := range a.Queues {
		for _, other := range b.Queues {
			if both, ok := commonSubtree(one, other); ok {
				queues = append(queues, both)
			}
		}
	}
	both := &pb.RightsLimit{Queues: sortedSet(queues), OtherAuthor: a.OtherAuthor || b.OtherAuthor}
	if a.Account == b.Account {
		both.Account = a.Account
	}
	return both
}

func sortedSet(queues []string) []string {
	slices.Sort(queues)
	return slices.Compact(queues)
}

func limitIncludes(limit *pb.RightsLimit, queue string) bool {
	return limit == nil || slices.ContainsFunc(limit.Queues, func(above string) bool { return isQueueWithin(queue, above) })
}

// queuesWithRole returns the queues on which the user holds at least the given role.
func (u *User) queuesWithRole(role pb.AccessRole) (queues []string) {
	for _, h := range u.bindings {
		if roleIncludes(h.role, role) {
			queues = append(queues, h.queue)
		}
	}
	return sortedSet(queues)
}

// tokenLimit returns the limit for a token that creator makes for another user: the rights that
// creator can grant.
func tokenLimit(creator *User) *pb.RightsLimit {
	if Allow(creator, Administer, RootQueue, "") {
		return nil
	}
	return &pb.RightsLimit{Queues: creator.queuesWithRole(AdmitUsers.minRole)}
}

// authorLimit returns the limit for a job of another user that runs the code of author. A cluster
// operator imposes no limit, because a task can use no right that a cluster operator lacks.
func authorLimit(author *User) *pb.RightsLimit {
	if author.CanManageNodes() {
		return nil
	}
	return &pb.RightsLimit{Queues: author.queuesWithRole(roleMember), Account: author.Account, OtherAuthor: true}
}

// Actor returns the user with the given ID within limit. An unknown or revoked user has no rights.
func (t *Table) Actor(id string, limit *pb.RightsLimit) *User {
	p, f := t.ResolveOwner(id)
	if f != nil {
		return &User{ID: id, Name: id}
	}
	return p.Within(limit)
}

// AdmittedActor is like Actor, but a revoked user keeps their own Unix account. A job that was admitted
// needs the account in order to restart.
func (t *Table) AdmittedActor(id string, limit *pb.RightsLimit) *User {
	user := t.byID[id]
	if user == nil {
		return t.Actor(id, limit)
	}
	return user.Within(limit) // a revoked user has no roles
}

// JobActor returns the rights of a job and its tasks.
func (t *Table) JobActor(job *pb.Job) *User { return t.Actor(job.GetUser(), JobLimit(job)) }

// JobLimit returns the limit on the rights of a job. The limit always includes the job's own queue,
// to which the owner may have moved the job.
func JobLimit(job *pb.Job) *pb.RightsLimit {
	return LimitWithQueue(job.GetLimit(), state.JobQueue(job.GetSpec()))
}

// LimitWithQueue returns limit, extended to a queue.
func LimitWithQueue(limit *pb.RightsLimit, queue string) *pb.RightsLimit {
	if limitIncludes(limit, queue) {
		return limit
	}
	return &pb.RightsLimit{Queues: sortedSet(append(slices.Clone(limit.Queues), queue)), Account: limit.Account, OtherAuthor: limit.OtherAuthor}
}

// LimitAfterUpdate returns the limit of a service after author has replaced the service's spec. An
// update never lifts a limit, because replicas and the rollback target keep the earlier specs.
func LimitAfterUpdate(service *pb.Job, author *User) *pb.RightsLimit {
	if author.ID == service.User {
		return intersectLimits(service.Limit, author.limit)
	}
	return intersectLimits(service.Limit, authorLimit(author))
}

// HoldsTaskRights reports whether user has every right that the tasks of job can use through the
// API. A user who lacks one must not run commands in those tasks.
func (t *Table) HoldsTaskRights(user *User, job *pb.Job, artifacts iter.Seq[*pb.Artifact]) bool {
	actor := t.JobActor(job)
	if user.CanManageNodes() || user.ID == actor.ID && user.limit == nil {
		return true
	}
	lacksRole := func(h roleBinding) bool { return !user.hasRole(min(h.role, roleMember), h.queue) }
	if actor.CanManageNodes() || slices.ContainsFunc(actor.bindings, lacksRole) {
		return false
	}
	for a := range artifacts {
		if actsAsOwner(actor, a) && CanWriteArtifact(actor, a) && !CanWriteArtifact(user, a) {
			return false
		}
	}
	return true
}

// CredentialWarnings returns one warning for each user whose roles or account changed between two
// tables, and who has a valid credential that does not get the new rights.
func CredentialWarnings(r Reader, before, after *Table, nowMS int64) (out []string) {
	for rec := range r.Users() {
		now, was := after.byID[rec.Id], before.Actor(rec.Id, nil)
		missesRights := func(k *pb.Credential) bool {
			if k.Limit == nil || !isValidCredential(k, nowMS) {
				return false
			}
			limited := now.Within(k.Limit)
			return now.Account != was.Account && limited.Account != now.Account ||
				slices.ContainsFunc(now.bindings, func(h roleBinding) bool { return !was.hasRole(h.role, h.queue) && !limited.hasRole(h.role, h.queue) })
		}
		if slices.ContainsFunc(rec.Credentials, missesRights) {
			out = append(out, rec.Name+" has a login or token that another operator created, and that credential does not get the new rights; "+
				"an administrator can create a token with all rights: llmos token create --for "+rec.Name)
		}
	}
	return out
}

// HasOtherAuthor reports whether a job can run code that its owner did not choose. job may be nil.
func HasOtherAuthor(job *pb.Job) bool {
	return job.GetOtherAuthor() || job.GetLimit().GetOtherAuthor()
}

// CacheOwner returns a value that is equal for two jobs only if either may run what the other left in a
// cache. A job with another user's code shares a cache only with its own tasks and child jobs.
func CacheOwner(job *pb.Job) string {
	switch limit := job.Limit; {
	case HasOtherAuthor(job):
		return job.User + " job " + cmp.Or(job.Parent, job.Id)
	case limit == nil:
		return job.User
	default:
		return job.User + " limit " + limit.Account + " " + strings.Join(limit.Queues, " ")
	}
}

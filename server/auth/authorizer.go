package auth

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"llmos/fsm/access"
	"llmos/fsm/state"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/server/archive"
	"llmos/transport"
)

// StateSource is the part of the server that an Authorizer needs.
type StateSource interface {
	LocalState() *state.State
	Now() time.Time
	// Leader returns the leader known to this server. id is empty if no leader is known.
	Leader() (id, addr string, isSelf bool)
}

// Authorizer authenticates and authorizes callers using this server's local state.
type Authorizer struct {
	// Archive returns the archive in which job names are also looked up. It may be nil.
	Archive func() *archive.Archive

	src    StateSource
	cached atomic.Pointer[cachedTable]

	lastLeaderSeenMS atomic.Int64 // Unix milliseconds of the last check that found a leader

	mu         sync.Mutex
	streams    map[*Principal]context.CancelCauseFunc
	rechecking bool
}

// cachedTable is the access table built from one version of the access records.
type cachedTable struct {
	version [2]any
	table   *access.Table
}

// NewAuthorizer returns an Authorizer that reads from src.
func NewAuthorizer(src StateSource) *Authorizer {
	b := &Authorizer{src: src, streams: map[*Principal]context.CancelCauseFunc{}}
	b.lastLeaderSeenMS.Store(src.Now().UnixMilli())
	return b
}

func (a *Authorizer) accessTable() *access.Table {
	st := a.src.LocalState()
	version := st.AccessVersion()
	if e := a.cached.Load(); e != nil && e.version == version {
		return e.table
	}
	e := &cachedTable{version: version, table: access.NewTable(st)}
	a.cached.Store(e)
	return e.table
}

// Principal is the authenticated caller of a single call.
type Principal struct {
	authorizer  *Authorizer
	caller      transport.Identity
	key         []byte // hash of the caller's key (transport.PeerKeyHash); nil for a forwarded call
	user        string
	onBehalf    bool            // permissions are those of user, not caller; see ContextAsJobOwner
	task        string          // task calling through its agent; see ForTask
	job         string          // job on whose behalf an agent calls
	limit       *pb.RightsLimit // limit on the rights of that job
	needsLeader bool            // see RequireRecentLeader
	cached      atomic.Pointer[accessStatus]

	lastCheckedTable *access.Table // table used for the last stream recheck; guarded by authorizer.mu

	mu      sync.Mutex
	granted []permissionCheck // checks that passed and must keep passing while a stream is open
}

// accessStatus is the result of looking up the caller in one access table. revoked is non-nil if
// the caller has lost access.
type accessStatus struct {
	table   *access.Table
	user    *access.User
	revoked error
}

type permissionCheck struct {
	action       *access.Action
	queue, owner string
	job          string // ID of the job concerned, if any; the job's owner may change
}

// Authenticate returns a Principal for caller, or an error if the caller has lost access.
func (a *Authorizer) Authenticate(caller transport.Identity, key []byte) (*Principal, error) {
	p := &Principal{authorizer: a, caller: caller, key: key}
	s := p.currentAccess()
	if s.revoked != nil {
		return nil, s.revoked
	}
	p.user = s.user.ID
	return p, nil
}

// currentAccess returns the caller's access status. The result is cached until the access table
// changes.
func (p *Principal) currentAccess() *accessStatus {
	table := p.authorizer.accessTable()
	if s := p.cached.Load(); s != nil && s.table == table {
		return s
	}
	s := &accessStatus{table: table, user: access.ServerUser(p.caller.MemberID)}
	var f *pb.Fault
	switch {
	case p.onBehalf:
		if s.user, f = table.ResolveOwner(p.user); f == nil {
			s.user = s.user.Within(p.limit)
		}
	case p.caller.Role == pb.MemberRole_MEMBER_ROLE_USER:
		s.user, f = table.Authenticate(p.caller.MemberID, p.authorizer.nowMS())
	case p.caller.Role == pb.MemberRole_MEMBER_ROLE_AGENT:
		f = table.CheckNodeRevoked(p.caller.MemberID, p.key)
	}
	s.revoked = fault.Of(f)
	p.cached.Store(s)
	return s
}

func (a *Authorizer) nowMS() int64 { return max(a.src.LocalState().TimeMS(), a.src.Now().UnixMilli()) }

// RequireInAnyQueue returns an error unless the caller may perform action in at least one queue. A
// nil action is allowed for every authenticated caller. requested is the queue that the request
// names, if any, and affects only the text of the error.
func (p *Principal) RequireInAnyQueue(action *access.Action, requested string) error {
	s := p.currentAccess()
	if action == nil || access.AllowInAnyQueue(s.user, action) {
		return nil
	}
	return fault.Of(s.table.DeniedInEveryQueueError(s.user, action, requested))
}

type principalKey struct{}

// NewContext returns a copy of ctx that carries p.
func NewContext(ctx context.Context, p *Principal) context.Context {
	return context.WithValue(ctx, principalKey{}, p)
}

// FromContext returns the Principal in ctx, or nil. A nil Principal has no permissions.
func FromContext(ctx context.Context) *Principal {
	p, _ := ctx.Value(principalKey{}).(*Principal)
	return p
}

// UserID returns the caller's user ID, as stored in the records of the state.
func (p *Principal) UserID() string {
	if p == nil {
		return ""
	}
	return p.user
}

// CallerIdentity returns the identity in the caller's certificate.
func (p *Principal) CallerIdentity() transport.Identity {
	if p == nil {
		return transport.Identity{}
	}
	return p.caller
}

// UserRecord returns the caller's current entry in the access table.
func (p *Principal) UserRecord() *access.User {
	if p == nil {
		return nil
	}
	return p.currentAccess().user
}

// AccessTable returns the access table from which the caller's rights come.
func (p *Principal) AccessTable() *access.Table { return p.currentAccess().table }

// IsUnregistered reports whether the state has no user record for the caller yet.
func (p *Principal) IsUnregistered() bool { return p.currentAccess().user.IsUnregistered() }

// IsAllowed reports whether the caller may perform action on an object with the given queue and
// owner.
func (p *Principal) IsAllowed(action *access.Action, queue, owner string) bool {
	return p != nil && access.Allow(p.currentAccess().user, action, queue, owner)
}

// RequirePermission returns an error unless the caller may perform action on an object with the
// given queue and owner. A check that passes is repeated while the call's stream is open.
func (p *Principal) RequirePermission(action *access.Action, queue, owner string) error {
	return p.requireAndRecord(permissionCheck{action: action, queue: queue, owner: owner})
}

func (p *Principal) requireAndRecord(q permissionCheck) error {
	if p == nil {
		return fault.New(pb.ErrorKind_ERROR_KIND_DENIED, "the request is not authenticated")
	}
	s := p.currentAccess()
	if s.revoked != nil {
		return s.revoked
	}
	if !access.Allow(s.user, q.action, q.queue, q.owner) {
		return fault.Of(s.table.DeniedError(s.user, q.action, q.queue))
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if len(p.granted) == 0 || p.granted[len(p.granted)-1] != q {
		p.granted = append(p.granted, q)
	}
	return nil
}

// AuthorizeJobAction returns an error unless the caller may perform action on job.
func AuthorizeJobAction(ctx context.Context, action *access.Action, job *pb.Job) error {
	if action == access.ExecInTasks {
		action = execActionFor(job)
	}
	return FromContext(ctx).requireAndRecord(permissionCheck{action: action, queue: state.JobQueue(job.GetSpec()), owner: job.GetUser(), job: job.GetId()})
}

// execActionFor returns the action required to exec in a job's tasks. Members of the queue may exec
// in a job that the owner marked as shared.
func execActionFor(job *pb.Job) *access.Action {
	if job.GetSpec().GetShared() {
		return access.ExecInSharedTasks
	}
	return access.ExecInTasks
}

// JobVisibilityFilter returns a function that reports whether the caller may see a job.
func JobVisibilityFilter(ctx context.Context) func(*pb.Job) bool {
	p := FromContext(ctx)
	return func(job *pb.Job) bool { return p.isAllowedOnJob(access.ViewJobs, job) && p.inTaskScope(job) }
}

func (p *Principal) isAllowedOnJob(action *access.Action, job *pb.Job) bool {
	return p.IsAllowed(action, state.JobQueue(job.GetSpec()), job.GetUser())
}

package auth

import (
	"context"
	"errors"
	"time"

	"llmos/fsm/access"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
)

// maxLeaderlessTime is how long a server without a leader continues to allow access to tasks and
// content.
const maxLeaderlessTime = 30 * time.Second

// RequireRecentLeader returns an error if needed is true and this server has had no leader for
// maxLeaderlessTime, because the server may have missed revocations. The check is repeated while
// the call's stream is open. The check always passes if the access policy has no restrictions.
func (p *Principal) RequireRecentLeader(needed bool) error {
	if p.needsLeader = needed; !needed {
		return nil
	}
	return p.authorizer.checkRecentLeader(p.currentAccess().table)
}

func (a *Authorizer) checkRecentLeader(t *access.Table) error {
	now := a.src.Now().UnixMilli()
	if id, _, _ := a.src.Leader(); id != "" {
		a.lastLeaderSeenMS.Store(now)
		return nil
	}
	if since := time.Duration(now-a.lastLeaderSeenMS.Load()) * time.Millisecond; t.HasRestrictions() && since >= maxLeaderlessTime {
		return fault.New(pb.ErrorKind_ERROR_KIND_UNAVAILABLE, "this server has had no contact with a leader for %s, so the server cannot check whether your access has been revoked", since.Round(time.Second)).
			Hint("use another server, or wait until the servers regain quorum")
	}
	return nil
}

// streamRecheckInterval is how often the permissions of open streams are rechecked. For an agent
// session, a recheck usually costs one comparison.
const streamRecheckInterval = 200 * time.Millisecond

// CancelOnRevocation returns a context that is canceled when the stream's caller loses a permission
// that the call was granted. revoked returns the reason, or nil if access was not revoked. Call
// release when the stream ends.
func (p *Principal) CancelOnRevocation(ctx context.Context) (streamCtx context.Context, revoked func() error, release func()) {
	streamCtx, cancel := context.WithCancelCause(ctx)
	b := p.authorizer
	b.mu.Lock()
	defer b.mu.Unlock()
	b.streams[p] = cancel
	if !b.rechecking {
		b.rechecking = true
		go b.recheckStreamsLoop()
	}
	return streamCtx, func() error { return revocationCause(streamCtx) }, func() {
		b.mu.Lock()
		defer b.mu.Unlock()
		delete(b.streams, p)
		cancel(nil)
	}
}

func revocationCause(ctx context.Context) error {
	if f, ok := errors.AsType[*fault.Error](context.Cause(ctx)); ok {
		return f
	}
	return nil
}

// recheckStreamsLoop periodically cancels streams whose callers have lost access. It returns when
// no streams remain.
func (a *Authorizer) recheckStreamsLoop() {
	tick := time.NewTicker(streamRecheckInterval)
	defer tick.Stop()
	for range tick.C {
		if !a.recheckStreams() {
			return
		}
	}
}

// recheckStreams cancels streams whose callers have lost access. It reports whether any streams are
// still registered.
func (a *Authorizer) recheckStreams() bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.rechecking = len(a.streams) > 0; !a.rechecking {
		return false
	}
	for p, cancel := range a.streams {
		if !p.needsRecheck() {
			continue
		}
		if err := p.recheckPermissions(); err != nil {
			cancel(err)
		}
	}
	return true
}

// needsRecheck reports whether the stream's permissions may have changed. A server has thousands of
// agent sessions, and only a new access table can revoke a session, so sessions are skipped until
// the table changes.
func (p *Principal) needsRecheck() bool {
	return p.caller.Role != pb.MemberRole_MEMBER_ROLE_AGENT || p.onBehalf || p.task != "" || p.needsLeader || p.lastCheckedTable != p.authorizer.accessTable()
}

// recheckPermissions repeats all checks that passed earlier. It bypasses the cache, because a token
// may have expired without a change to the table.
func (p *Principal) recheckPermissions() error {
	p.cached.Store(nil)
	now := p.currentAccess()
	if p.lastCheckedTable = now.table; now.revoked != nil {
		return now.revoked
	}
	if p.needsLeader {
		if err := p.authorizer.checkRecentLeader(now.table); err != nil {
			return err
		}
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, q := range p.granted {
		if job := p.authorizer.src.LocalState().Job(q.job); job != nil {
			q.owner = job.User
		}
		if !access.Allow(now.user, q.action, q.queue, q.owner) {
			return fault.Of(now.table.DeniedError(now.user, q.action, q.queue))
		}
	}
	return nil
}

package audit

import (
	"context"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"llmos/fsm/state"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/server/auth"
	"llmos/transport"
)

// This file audits calls that do not change the replicated state: denied calls, logins, exec and
// port forwarding, log reads, data pulls, and administrative operations on servers and nodes. The
// interceptors wrap those of package api and never alter a response.
//
// A forwarded call is recorded only by the server that received it from the client.

// ServerInfo is the interface through which the interceptors use the server.
type ServerInfo interface {
	ServerID() string
	LocalState() *state.State
}

// auditedMethods are the methods that are recorded whatever the outcome. Calls that change the
// replicated state need no entry, because the change is recorded when it is applied.
var auditedMethods = map[string]bool{
	pb.ClusterService_DivideGPU_FullMethodName:       true,
	pb.ClusterService_SignalJob_FullMethodName:       true,
	pb.ClusterService_RepairNode_FullMethodName:      true,
	pb.ClusterService_RunNodeHook_FullMethodName:     true,
	pb.ClusterService_TestNode_FullMethodName:        true,
	pb.ClusterService_FetchContent_FullMethodName:    true,
	pb.ClusterService_FinishUpgrade_FullMethodName:   true,
	pb.ClusterService_HoldUpgrade_FullMethodName:     true,
	pb.ClusterService_RemoveServer_FullMethodName:    true,
	pb.RecoveryService_Backup_FullMethodName:         true,
	pb.RecoveryService_GetRecoveryKey_FullMethodName: true,
}

// loginMethods are the certificate renewal methods. They are recorded for users, but not for
// servers and agents.
var loginMethods = map[string]bool{
	pb.JoinService_Renew_FullMethodName:       true,
	pb.JoinService_RenewLapsed_FullMethodName: true,
}

type callInterceptor struct {
	log    *Log
	server ServerInfo
	now    func() time.Time
	access atomic.Pointer[stateAccess]
	pulls  pullTracker
}

// Interceptors returns the gRPC interceptors that record calls in log. They must be installed
// before the interceptors of package api.
func Interceptors(log *Log, server ServerInfo) (grpc.UnaryServerInterceptor, grpc.StreamServerInterceptor) {
	w := &callInterceptor{log: log, server: server, now: time.Now}
	return w.interceptUnary, w.interceptStream
}

func (i *callInterceptor) interceptUnary(ctx context.Context, req any, info *grpc.UnaryServerInfo, handler grpc.UnaryHandler) (any, error) {
	resp, err := handler(ctx, req)
	i.recordCall(ctx, info.FullMethod, req, err)
	if x, ok := resp.(*pb.Explanation); ok && len(x.GetFailures()) > 0 && !auth.IsForwarded(ctx) {
		i.recordLogExcerpt(ctx, info.FullMethod, x.JobId)
	}
	if err == nil && !auth.IsForwarded(ctx) {
		i.recordWrittenFileInputs(ctx, info.FullMethod, req, resp)
	}
	return resp, err
}

// recordLogExcerpt records that a response includes lines of a job's log, unless the job is the
// caller's own.
func (i *callInterceptor) recordLogExcerpt(ctx context.Context, method, jobID string) {
	l := i.newCallLine(ctx, method)
	job := i.server.LocalState().Job(jobID)
	if job != nil && job.User == l.Actor {
		return
	}
	l.Job, l.Queue = jobID, job.GetSpec().GetQueue()
	l.Outcome = outcomeName(fault.Kind(nil))
	i.log.RecordCall(l)
}

// recordCall records a finished call if the call was denied, failed to authenticate, or the method
// is audited.
func (i *callInterceptor) recordCall(ctx context.Context, method string, req any, err error) {
	authFailure := i.classifyAuthFailure(ctx, method, err)
	denied := authFailure != "" || err != nil && (fault.Kind(err) == pb.ErrorKind_ERROR_KIND_DENIED || status.Code(err) == codes.PermissionDenied)
	if !denied && !auditedMethods[method] && !loginMethods[method] || auth.IsForwarded(ctx) {
		return
	}
	l := i.newCallLine(ctx, method)
	l.Outcome = outcomeName(fault.Kind(err))
	switch {
	case denied:
		l.AuthFailure = authFailure
		if join, ok := req.(*pb.JoinRequest); ok {
			l.Object = describeToken(i.server, join.GetTokenId())
		}
		i.log.RecordDenied(l)
	case auditedMethods[method] && !isLocalRequest(req), loginMethods[method] && l.Role == roleName(pb.MemberRole_MEMBER_ROLE_USER):
		if err != nil {
			i.log.recordFailure(l, req)
			return
		}
		l.SetRequest(req)
		i.log.RecordCall(l)
	}
}

// isLocalRequest reports whether req has the Local flag, which a server sets when it fans out a
// client's call to the other servers.
func isLocalRequest(req any) bool {
	r, ok := req.(interface{ GetLocal() bool })
	return ok && r.GetLocal()
}

// newCallLine returns a line with the time, caller, server and method of a call.
func (i *callInterceptor) newCallLine(ctx context.Context, method string) *Line {
	by, _ := transport.PeerIdentity(ctx)
	l := newLine(i.now())
	l.Actor, l.Role, l.Address, l.Server, l.Method = by.MemberID, roleName(by.Role), auth.PeerHost(ctx), i.server.ServerID(), auth.ShortMethodName(method)
	return l
}

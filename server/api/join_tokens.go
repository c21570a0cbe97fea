package api

import (
	"context"
	"time"

	"llmos/fsm/access"
	"llmos/fsm/state"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/server/auth"
	"llmos/transport"
)

// Lifetimes of join tokens.
const (
	defaultJoinTokenTTL     = time.Hour
	maxJoinTokenTTL         = 30 * 24 * time.Hour
	defaultReusableTokenTTL = 90 * 24 * time.Hour
	maxReusableTokenTTL     = 366 * 24 * time.Hour
)

// CreateJoinToken creates a token that admits one member or, if the token is reusable, any number
// of agents. The cluster stores only a hash of the secret.
func (s *clusterService) CreateJoinToken(ctx context.Context, req *pb.CreateJoinTokenRequest) (*pb.CreateJoinTokenResponse, error) {
	role, err := transport.ParseRole(transport.RoleName(req.GetRole()))
	if err != nil {
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "invalid token role: must be server, agent or user").At("role", 0)
	}
	ttl, maxTTL := defaultJoinTokenTTL, maxJoinTokenTTL
	if req.GetReusable() != nil {
		if role != pb.MemberRole_MEMBER_ROLE_AGENT {
			return nil, fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "only an agent token can be reusable").At("reusable", 0)
		}
		ttl, maxTTL = defaultReusableTokenTTL, maxReusableTokenTTL
	}
	if len(req.GetNodeQueues()) > 0 && (role != pb.MemberRole_MEMBER_ROLE_AGENT || req.GetPerson() != "") {
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "only an agent token can limit nodes to queues").At("node_queues", 0)
	}
	if req.GetPerson() != "" {
		return createUserToken(ctx, s.b, req)
	}
	if role == pb.MemberRole_MEMBER_ROLE_USER {
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "a user token must name its user and the user's role").At("person", 0).
			Hint("use --for NAME --role member --queue QUEUE; for an administrator, use --for NAME --role admin")
	}
	if req.GetLoginTtlMs() != 0 || req.GetExpireLogin() {
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "only a token for a named user can limit the duration of a login").Hint("add --for NAME").At("person", 0)
	}
	if req.GetTtlMs() != 0 {
		ttl = time.Duration(req.GetTtlMs()) * time.Millisecond
	}
	if req.GetTtlMs() < 0 || req.GetTtlMs() > maxTTL.Milliseconds() {
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "invalid token lifetime: must be positive and at most %v", maxTTL).At("ttl_ms", 0)
	}
	if err := auth.FromContext(ctx).RequirePermission(map[bool]*access.Action{true: access.ManageNodes, false: access.Administer}[role == pb.MemberRole_MEMBER_ROLE_AGENT], access.RootQueue, ""); err != nil {
		return nil, err
	}
	shown, record, err := s.b.NewJoinToken(role, min(ttl, maxJoinTokenTTL))
	if err != nil {
		return nil, err
	}
	record.ExpiresMs, record.Reusable, record.NodeQueues = record.CreatedMs+ttl.Milliseconds(), req.GetReusable(), req.GetNodeQueues()
	st := s.b.LocalState()
	record.Creator = requestingUserID(ctx)
	_, err = s.proposeCommand(ctx, &pb.Command{Op: &pb.Command_CreateToken{CreateToken: &pb.CreateToken{Token: record}}})
	if err != nil {
		return nil, err
	}
	s.log.Info("join token created", "token", record.Id, "role", transport.RoleName(role), "user", callerUserID(ctx), "life", ttl)
	resp := &pb.CreateJoinTokenResponse{Token: shown, ExpiresMs: record.ExpiresMs, Reusable: record.Reusable != nil, NodeQueues: record.NodeQueues}
	for _, queue := range record.NodeQueues {
		if queue != state.DefaultQueue && st.Queue(queue) == nil {
			resp.Warnings = append(resp.Warnings, "queue "+queue+" does not exist yet; to list the queues, run: llmos queue ls")
		}
	}
	return resp, nil
}

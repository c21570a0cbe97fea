package api

import (
	"context"
	"time"

	"llmos/fsm/access"
	"llmos/proto/fault"
	"llmos/proto/limits"
	pb "llmos/proto/llmos/v1"
	"llmos/server/auth"
)

const maxUserTokenTTL = 366 * 24 * time.Hour // for tokens issued to a named user

// createUserToken creates a login token for a named user or service account.
func createUserToken(ctx context.Context, b Backend, req *pb.CreateJoinTokenRequest) (*pb.CreateJoinTokenResponse, error) {
	if req.GetRole() != pb.MemberRole_MEMBER_ROLE_USER {
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "only a user token can have a name; server and agent tokens cannot").At("person", 0)
	}
	ttl := time.Duration(req.GetTtlMs()) * time.Millisecond
	if ttl == 0 {
		ttl = defaultJoinTokenTTL
	}
	if ttl < 0 || ttl > maxUserTokenTTL {
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "invalid token lifetime: must be positive and at most 366 days").At("ttl_ms", 0)
	}
	if req.LoginTtlMs < 0 || req.LoginTtlMs > maxUserTokenTTL.Milliseconds() {
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "a login can be limited to at most 366 days").At("login_ttl_ms", 0)
	}
	shown, record, err := b.NewJoinToken(req.Role, time.Minute)
	if err != nil {
		return nil, err
	}
	record.ExpiresMs = record.CreatedMs + ttl.Milliseconds()
	record.ExpireLogin = req.ExpireLogin
	record.LoginTtlMs = req.LoginTtlMs
	before := b.LocalState()
	_, err = commitAccessCommands(ctx, b, accessChangeCommands(ctx, &pb.ChangeAccess{Change: &pb.ChangeAccess_Admit{Admit: &pb.AdmitPerson{
		Name: req.Person, Role: req.AccessRole, Queue: req.Queue, Token: record}}}))
	if err != nil {
		return nil, err
	}
	return &pb.CreateJoinTokenResponse{Token: shown, ExpiresMs: record.ExpiresMs, Warnings: secondTeamWarnings(before, b.LocalState())}, nil
}

// ListPeople returns the caller and the users whose access the caller may manage, sorted by name.
// If the request has user IDs, ListPeople returns only their names. Any user who has a role may look
// up a name, because the caller has already seen the ID on a job or another object.
func (s *accessService) ListPeople(ctx context.Context, req *pb.ListPeopleRequest) (*pb.ListPeopleResponse, error) {
	st, err := s.b.ConsistentState(ctx)
	if err != nil {
		return nil, err
	}
	if ids := req.GetNameIds(); len(ids) > limits.NameLookups {
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "the request has %d user IDs; the limit is %d", len(ids), limits.NameLookups).Hint("split the request").At("name_ids", 0)
	} else if len(ids) > 0 {
		if err := auth.FromContext(ctx).RequireInAnyQueue(access.QueryCluster, ""); err != nil {
			return nil, err
		}
		resp := &pb.ListPeopleResponse{Caller: auth.FromContext(ctx).UserID(), Names: map[string]string{}}
		for _, id := range ids {
			if user := st.User(id); user != nil {
				resp.Names[id] = user.Name
			}
		}
		return resp, nil
	}
	delegates := map[string]map[string]int32{}
	for d := range access.Delegates(st, max(st.TimeMS(), s.b.Now().UnixMilli()), access.DelegateKinds...) {
		if delegates[d.User] == nil {
			delegates[d.User] = map[string]int32{}
		}
		delegates[d.User][d.Kind.Name]++
	}
	p, table := auth.FromContext(ctx), access.NewTable(st)
	resp := &pb.ListPeopleResponse{Caller: p.UserID(), Open: table.IsOpen()}
	for who := range table.Users() {
		roles := who.Roles()
		shown := who.ID == p.UserID() || p.IsAllowed(access.Administer, access.RootQueue, "")
		for _, r := range roles {
			shown = shown || p.IsAllowed(access.AdmitUsers, r.Queue, "")
		}
		if shown {
			resp.People = append(resp.People, &pb.PersonView{Person: st.User(who.ID), Roles: roles, Jobs: delegates[who.ID][access.Job.Name], Delegates: delegates[who.ID]})
		}
	}
	return resp, nil
}

package api

import (
	"context"
	"time"

	"llmos/fsm/access"
	"llmos/fsm/state"
	"llmos/fsm/stateversion"
	"llmos/proto/fault"
	"llmos/proto/limits"
	pb "llmos/proto/llmos/v1"
	"llmos/server/auth"
)

const (
	maxUserTokenTTL     = 366 * 24 * time.Hour // for tokens issued to a named user
	maxCleanupsPerEntry = 256                  // commands per Raft entry after a revocation
)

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
	// Console links set a login duration, and must keep working until an upgrade is finished.
	if b.LocalState().Supports(stateversion.Tenants) {
		record.LoginTtlMs = req.LoginTtlMs
	}
	_, err = commitAccessCommands(ctx, b, accessChangeCommands(ctx, &pb.ChangeAccess{Change: &pb.ChangeAccess_Admit{Admit: &pb.AdmitPerson{
		Name: req.Person, Role: req.AccessRole, Queue: req.Queue, Token: record}}}))
	if err != nil {
		return nil, err
	}
	return &pb.CreateJoinTokenResponse{Token: shown, ExpiresMs: record.ExpiresMs}, nil
}

// RevokeAccess revokes a user's access, and reports the credentials and API keys that the user
// created. On request, it also revokes those and stops the user's jobs.
func (s *accessService) RevokeAccess(ctx context.Context, req *pb.RevokeAccessRequest) (*pb.RevokeAccessResponse, error) {
	done, err := s.applyChange(ctx, &pb.ChangeAccess{Change: &pb.ChangeAccess_Revoke{Revoke: req.GetPerson()}}, false)
	if err != nil {
		return nil, err
	}
	st, err := s.b.ConsistentState(ctx)
	if err != nil {
		return nil, err
	}
	resp := &pb.RevokeAccessResponse{Index: done.Index}
	id := ""
	for p := range st.Users() {
		if p.Id == req.Person || p.Name == req.Person && id == "" {
			id, resp.Name = p.Id, p.Name
		}
	}
	cleanup := listCreatedByUser(ctx, st, id, s.b.Now().UnixMilli(), resp)
	if !req.RevokeCreated {
		cleanup = nil
	}
	for job := range unfinishedJobsOfUser(st, id) {
		if !req.StopJobs {
			resp.Running++
			continue
		}
		resp.Stopped = append(resp.Stopped, job.Id)
		cleanup = append(cleanup, &pb.Command{Op: &pb.Command_StopJob{StopJob: &pb.StopJob{JobId: job.Id, User: auth.FromContext(ctx).UserID(),
			Reason: "the access of " + resp.Name + " was revoked"}}})
	}
	for len(cleanup) > 0 {
		n := min(len(cleanup), maxCleanupsPerEntry)
		if _, err := proposeAccessCommands(ctx, s.b, cleanup[:n]); err != nil { // per-command faults are ignored, as a job or a token may have ended
			return nil, fault.New(fault.Kind(err), "the access of %s was revoked, but %d of their jobs, tokens and keys were not stopped or revoked: %w", resp.Name, len(cleanup), err).
				Hint("run the same command again")
		}
		cleanup = cleanup[n:]
	}
	return resp, nil
}

// unfinishedJobsOfUser iterates over a user's unfinished jobs. Child jobs are skipped, because they
// end with their parent.
func unfinishedJobsOfUser(st *state.State, id string) func(func(*pb.Job) bool) {
	return func(yield func(*pb.Job) bool) {
		for job := range st.UnfinishedJobs() {
			if job.User == id && job.Parent == "" && !yield(job) {
				return
			}
		}
	}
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
	jobs := map[string]int32{}
	for job := range st.UnfinishedJobs() {
		if job.Parent == "" {
			jobs[job.User]++
		}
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
			resp.People = append(resp.People, &pb.PersonView{Person: st.User(who.ID), Roles: roles, Jobs: jobs[who.ID]})
		}
	}
	return resp, nil
}

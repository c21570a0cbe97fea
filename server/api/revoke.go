package api

import (
	"cmp"
	"context"

	"llmos/fsm/access"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/server/auth"
)

// maxCleanupsPerEntry limits the commands in one Raft entry after a revocation.
const maxCleanupsPerEntry = 256

// RevokeAccess revokes a user's access, and reports what still acts for the user. On request, it also
// ends those delegates. Admission rejects the user's new jobs, so the list cannot grow meanwhile.
func (s *accessService) RevokeAccess(ctx context.Context, req *pb.RevokeAccessRequest) (*pb.RevokeAccessResponse, error) {
	done, err := s.applyChange(ctx, &pb.ChangeAccess{Change: &pb.ChangeAccess_Revoke{Revoke: req.GetPerson()}}, false)
	if err != nil {
		return nil, err
	}
	st, err := s.b.ConsistentState(ctx)
	if err != nil {
		return nil, err
	}
	user := cmp.Or(st.User(req.Person), st.User(access.MemberIDs(st, req.Person)[0]))
	if user == nil {
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_CONFLICT, "user %s was renamed during the revocation", req.Person).Hint("run the command again with the new name")
	}
	resp := &pb.RevokeAccessResponse{Index: done.Index, Name: user.Name}
	requested := map[access.RevokeOption]bool{access.RevokeJobs: req.StopJobs, access.RevokeCreated: req.RevokeCreated}
	reason := "the access of " + user.Name + " was revoked"
	var cleanup []*pb.Command
	for d := range access.Delegates(st, max(st.TimeMS(), s.b.Now().UnixMilli()), access.DelegateKinds...) {
		isCallersLogin := d.Credential != nil && d.ID == auth.FromContext(ctx).MemberID()
		if d.User != user.Id || isCallersLogin {
			continue
		}
		ends := requested[d.Kind.EndedBy]
		reportDelegate(resp, d, ends)
		if ends {
			cleanup = append(cleanup, d.EndCommand(requestingUserID(ctx), reason))
		}
	}
	if err := s.proposeCleanup(ctx, user.Name, cleanup); err != nil {
		return nil, err
	}
	return resp, nil
}

// reportDelegate adds a delegate of the revoked user to resp.
func reportDelegate(resp *pb.RevokeAccessResponse, d access.Delegate, ends bool) {
	switch d.Kind {
	case access.CreatedCredential:
		resp.CreatedCredentials = append(resp.CreatedCredentials, d.Credential)
	case access.APIKey, access.ServiceKey:
		resp.CreatedKeys = append(resp.CreatedKeys, d.ID)
	case access.Destination:
		resp.Destinations = append(resp.Destinations, d.ID)
	case access.Job, access.CronRun:
		if ends {
			resp.Stopped = append(resp.Stopped, d.ID)
		} else {
			resp.Running++
		}
	}
}

// proposeCleanup commits commands in batches. It ignores rejected commands, because a job or a token
// may have ended by itself.
func (s *accessService) proposeCleanup(ctx context.Context, name string, commands []*pb.Command) error {
	for len(commands) > 0 {
		n := min(len(commands), maxCleanupsPerEntry)
		if _, err := proposeAccessCommands(ctx, s.b, commands[:n]); err != nil {
			return fault.New(fault.Kind(err), "the access of %s was revoked, but %d of their jobs, tokens and keys were not stopped or revoked: %w", name, len(commands), err).
				Hint("run the same command again")
		}
		commands = commands[n:]
	}
	return nil
}

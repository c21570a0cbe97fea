package api

import (
	"cmp"
	"context"
	"slices"

	"llmos/fsm/access"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/server/auth"
)

// ListCredentials returns the valid tokens and logins that the caller may revoke.
func (s *accessService) ListCredentials(ctx context.Context, req *pb.ListCredentialsRequest) (*pb.ListCredentialsResponse, error) {
	all, err := s.revocableCredentials(ctx)
	if err != nil {
		return nil, err
	}
	resp := &pb.ListCredentialsResponse{Current: auth.FromContext(ctx).MemberID()}
	for _, k := range all {
		if person := req.GetPerson(); person == "" || person == k.View.Person || person == k.UserID {
			resp.Credentials = append(resp.Credentials, k.View)
		}
	}
	return resp, nil
}

// revocableCredentials returns the credentials that the caller may revoke. They always include the
// credential that makes the call.
func (s *accessService) revocableCredentials(ctx context.Context) ([]access.ListedCredential, error) {
	st, err := s.b.ConsistentState(ctx)
	if err != nil {
		return nil, err
	}
	p, table := auth.FromContext(ctx), access.NewTable(st)
	all := table.ListCredentials(st, max(st.TimeMS(), s.b.Now().UnixMilli()))
	if p.IsUnregistered() { // the record is created with the next change
		all = append(all, access.ListedCredential{UserID: p.UserID(), View: &pb.CredentialView{Id: p.MemberID(), Login: true, Role: pb.MemberRole_MEMBER_ROLE_USER, Person: p.UserID()}})
	}
	return slices.DeleteFunc(all, func(k access.ListedCredential) bool {
		return k.View.Id != p.MemberID() && !table.CanRevoke(p.UserRecord(), k)
	}), nil
}

// RevokeCredential revokes one token or login. Without an ID, it revokes the caller's credential.
func (s *accessService) RevokeCredential(ctx context.Context, req *pb.RevokeCredentialRequest) (*pb.RevokeCredentialResponse, error) {
	all, err := s.revocableCredentials(ctx)
	if err != nil {
		return nil, err
	}
	id := cmp.Or(req.GetId(), auth.FromContext(ctx).MemberID())
	i := slices.IndexFunc(all, func(k access.ListedCredential) bool { return k.View.Id == id })
	if i < 0 {
		return nil, fault.Of(access.CredentialNotFoundError(id))
	}
	index, err := commitAccessCommands(ctx, s.b, accessChangeCommands(ctx, revokeCredentialChange(id)))
	if err != nil {
		return nil, err
	}
	return &pb.RevokeCredentialResponse{Index: index, Credential: all[i].View}, nil
}

func revokeCredentialChange(id string) *pb.ChangeAccess {
	return &pb.ChangeAccess{Change: &pb.ChangeAccess_RevokeCredential{RevokeCredential: id}}
}

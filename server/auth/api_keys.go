package auth

import (
	"context"

	"llmos/fsm/access"
	"llmos/fsm/state"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
)

// CanManageKey reports whether the caller may list and remove an API key. A task manages only the
// keys that its job created.
func (p *Principal) CanManageKey(key *pb.AccessKey) bool {
	if p.ActsForJob() && key.GetPersonal().GetJobId() != p.job {
		return false
	}
	return access.CanManageKey(p.UserRecord(), key)
}

// ResolveAccessKeyID resolves the ID or name of an API key to the key's ID. Keys that the caller
// may not manage are treated as missing. A name selects another user's personal key only if no other
// key has that name, so that a member cannot break an operator's scripts.
func ResolveAccessKeyID(ctx context.Context, st *state.State, id string) (string, error) {
	caller := FromContext(ctx)
	var found, ofOtherUsers []string
	for d := range access.Delegates(st, st.TimeMS(), access.KeyKinds...) {
		switch {
		case d.ID != id && d.Key.Name != id, !caller.CanManageKey(d.Key):
		case d.ID == id:
			return id, nil
		case d.Kind == access.PersonalKey && d.User != caller.UserID():
			ofOtherUsers = append(ofOtherUsers, d.ID)
		default:
			found = append(found, d.ID)
		}
	}
	if len(found) == 0 {
		found = ofOtherUsers
	}
	switch len(found) {
	case 0:
		return "", fault.New(pb.ErrorKind_ERROR_KIND_NOT_FOUND, "there is no API key %q", id).
			Hint("to list the API keys, run: llmos key ls").At("id", 0)
	case 1:
		return found[0], nil
	}
	return "", fault.New(pb.ErrorKind_ERROR_KIND_CONFLICT, "API keys %s and %s are both named %q", found[0], found[1], id).
		Hint("specify the API key by its ID").At("id", 0)
}

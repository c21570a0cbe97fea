package fsm

import (
	"crypto/sha256"

	"llmos/fsm/access"
	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
)

func init() {
	// The command `admit NAME ROLE QUEUE` adds a user with a role in a queue.
	commands["admit"] = func(_ *talk, w words) *pb.Command {
		role, _ := access.ParseRole(w.arg(1))
		secret := sha256.Sum256([]byte(w.arg(0)))
		return &pb.Command{Op: &pb.Command_ChangeAccess{ChangeAccess: &pb.ChangeAccess{Change: &pb.ChangeAccess_Admit{Admit: &pb.AdmitPerson{
			Name: w.arg(0), Role: role, Queue: w.arg(2), Token: &pb.JoinToken{Id: "t-" + w.arg(0), SecretSha256: secret[:],
				Role: pb.MemberRole_MEMBER_ROLE_USER, ExpiresMs: 1e9}}}}}}
	}
	// The command `give JOB PERSON user=USER` transfers ownership of a job to PERSON.
	commands["give"] = func(_ *talk, w words) *pb.Command {
		return &pb.Command{Op: &pb.Command_GiveJob{GiveJob: &pb.GiveJob{JobId: w.arg(0), Person: w.arg(1), User: w.set["user"]}}}
	}
	shows["owners"] = func(s *state.State, _ words) string {
		return lines(s.Jobs(), func(j *pb.Job) string { return j.Id + " " + stateOf(j) + " of " + j.User })
	}
}

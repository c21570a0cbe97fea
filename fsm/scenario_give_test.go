package fsm

import (
	"crypto/sha256"

	"llmos/fsm/access"
	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
)

func init() {
	// The command `admit NAME ROLE QUEUE` adds a user with a role in a queue.
	commandBuilders["admit"] = func(_ *scenario, w scriptLine) *pb.Command {
		role, _ := access.ParseRole(w.arg(1))
		secret := sha256.Sum256([]byte(w.arg(0)))
		return &pb.Command{Op: &pb.Command_ChangeAccess{ChangeAccess: &pb.ChangeAccess{Change: &pb.ChangeAccess_Admit{Admit: &pb.AdmitPerson{
			Name: w.arg(0), Role: role, Queue: w.arg(2), Token: &pb.JoinToken{Id: "t-" + w.arg(0), SecretSha256: secret[:],
				Role: pb.MemberRole_MEMBER_ROLE_USER, ExpiresMs: 1e9}}}}}}
	}
	// The command `give JOB PERSON user=USER` transfers ownership of a job to PERSON.
	commandBuilders["give"] = func(_ *scenario, w scriptLine) *pb.Command {
		return &pb.Command{Op: &pb.Command_GiveJob{GiveJob: &pb.GiveJob{JobId: w.arg(0), Person: w.arg(1), User: w.set["user"]}}}
	}
	queries["owners"] = func(s *state.State, _ scriptLine) string {
		return formatLines(s.Jobs(), func(j *pb.Job) string { return j.Id + " " + jobStateName(j) + " of " + j.User })
	}
}

package accesscmd

import (
	"testing"

	pb "llmos/proto/llmos/v1"
)

func TestRevokedCredentialIsDescribed(t *testing.T) {
	const agent, user = pb.MemberRole_MEMBER_ROLE_AGENT, pb.MemberRole_MEMBER_ROLE_USER
	for want, k := range map[string]*pb.CredentialView{
		"reusable agent token t-1": {Id: "t-1", Role: agent, Reusable: &pb.NodePresets{}},
		"agent token t-1":          {Id: "t-1", Role: agent},
		"token t-1 of ann":         {Id: "t-1", Role: user, Person: "ann"},
		"login u-1 of ann":         {Id: "u-1", Role: user, Person: "ann", Login: true},
	} {
		if got := describeCredential(k); got != want {
			t.Errorf("describeCredential(%v) = %q, want %q", k, got, want)
		}
	}
}

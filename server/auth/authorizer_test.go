package auth

import (
	"fmt"
	"testing"
	"time"

	"llmos/fsm/access"
	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
	"llmos/transport"
)

type fakeStateSource struct{ st *state.State }

func (s fakeStateSource) LocalState() *state.State               { return s.st }
func (s fakeStateSource) Now() time.Time                         { return time.UnixMilli(1000) }
func (s fakeStateSource) Leader() (id, addr string, isSelf bool) { return "s-1", "", true }

// BenchmarkCall measures the cost to authenticate and authorize one call in a cluster with 1,000
// users.
func BenchmarkCall(b *testing.B) {
	txn := state.Begin(state.New(), 1, 1)
	policy := &pb.AccessPolicy{}
	for i := range 1000 {
		name := fmt.Sprintf("p%d", i)
		txn.PutUser(&pb.Person{Id: name, Name: name, Credentials: []*pb.Credential{{Id: "u-" + name}}})
		policy.Grants = append(policy.Grants, &pb.AccessGrant{To: []string{name}, Role: pb.AccessRole_ACCESS_ROLE_MEMBER, Queue: "vision"})
	}
	txn.PutAccessPolicy(policy)
	authorizer := NewAuthorizer(fakeStateSource{txn.Commit()})
	who := transport.Identity{ClusterID: "c-1", Role: pb.MemberRole_MEMBER_ROLE_USER, MemberID: "u-p500"}
	b.ReportAllocs()
	for b.Loop() {
		principal, err := authorizer.Authenticate(who, nil)
		if err == nil {
			err = principal.RequireInAnyQueue(access.SubmitJobs, "")
		}
		if err == nil {
			err = principal.RequirePermission(access.SubmitJobs, "vision/detection", "")
		}
		if err != nil {
			b.Fatal(err)
		}
	}
}

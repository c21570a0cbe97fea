package taskenv

import (
	"testing"

	pb "llmos/proto/llmos/v1"
)

func TestReplicaKeepsMountThatItsSpecMentions(t *testing.T) {
	const sharedDir = "/proc/llmos" // /proc is a mount on every host
	for _, c := range []struct {
		role *pb.RoleSpec
		want bool
	}{
		{&pb.RoleSpec{Command: []string{"serve", "--model=/proc/models/a"}}, false},
		{&pb.RoleSpec{Env: map[string]string{"HF_HOME": "/proc/cache"}}, false},
		{&pb.RoleSpec{Command: []string{"serve", "--model=/processed/a"}}, true},
	} {
		site := Site{SharedDir: sharedDir, TasksDir: t.TempDir(), RealSharedDir: func() string { return sharedDir }}
		got, err := site.OmitJobDir(&pb.Assignment{Task: &pb.Task{Id: "t"}, Role: c.role})
		if err != nil || got != c.want {
			t.Errorf("OmitJobDir(%v) = %t, %v, want %t", c.role, got, err, c.want)
		}
	}
}

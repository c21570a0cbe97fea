package schedulerinput

import (
	"strings"
	"testing"

	pb "llmos/proto/llmos/v1"
	"llmos/server/scheduler"
)

func TestJobWithArrayInputAvoidsAgentsOfEarlierReleases(t *testing.T) {
	spec := &pb.JobSpec{Roles: []*pb.RoleSpec{{Count: 1, Inputs: []*pb.InputSpec{{Layout: pb.InputLayout_INPUT_LAYOUT_MERGED}}}}}
	reasonOn := func(n *pb.Node) string {
		nodes := []scheduler.Node{{ID: "n", Name: "n", Labels: NodeLabels(n), CPU: 1, PortMin: 1, PortMax: 9}}
		return scheduler.CheckFeasible(JobFromSpec(spec), nodes).Text
	}
	if got := reasonOn(&pb.Node{Sandbox: &pb.NodeSandbox{}}); !strings.Contains(got, "new enough to read the output of a job array") {
		t.Errorf("on an older agent, CheckFeasible() = %q, want a reason that names the agent", got)
	}
	if got := reasonOn(&pb.Node{Sandbox: &pb.NodeSandbox{}, TaskNetwork: &pb.TaskNetwork{}}); got != "" {
		t.Errorf("on a current agent, CheckFeasible() = %q, want no reason", got)
	}
}

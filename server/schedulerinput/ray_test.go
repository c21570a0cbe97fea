package schedulerinput

import (
	"strings"
	"testing"

	pb "llmos/proto/llmos/v1"
	"llmos/server/scheduler"
)

func TestRayJobAvoidsAgentsOfEarlierReleases(t *testing.T) {
	const ray, tooOld = pb.Framework_FRAMEWORK_RAY, "the agent is new enough for framework: ray"
	for _, c := range []struct {
		ofJob, ofRole pb.Framework
		sandbox       *pb.NodeSandbox
		wantReason    string
	}{{ofJob: ray, wantReason: tooOld}, {ofRole: ray, wantReason: tooOld}, {ofJob: ray, sandbox: &pb.NodeSandbox{}}, {}} {
		spec := &pb.JobSpec{Framework: c.ofJob, Roles: []*pb.RoleSpec{{Count: 1, Framework: c.ofRole}}}
		nodes := []scheduler.Node{{ID: "n", Name: "n", Labels: NodeLabels(&pb.Node{Sandbox: c.sandbox}), CPU: 1, PortMin: 1, PortMax: 9}}
		reason := scheduler.CheckFeasible(JobFromSpec(spec), nodes).Text
		if (reason != "") != (c.wantReason != "") || !strings.Contains(reason, c.wantReason) {
			t.Errorf("case %+v: CheckFeasible() = %q, want %q", c, reason, c.wantReason)
		}
	}
}

package schedulerinput

import (
	"strings"
	"testing"

	pb "llmos/proto/llmos/v1"
	"llmos/server/scheduler"
)

// TestGangsAndServicesAvoidNodesWithoutInboundConnectivity checks that a job that needs inbound
// connections is not placed on a node that cannot accept them.
func TestGangsAndServicesAvoidNodesWithoutInboundConnectivity(t *testing.T) {
	gang, service := &pb.JobSpec{Roles: []*pb.RoleSpec{{Count: 2}}}, &pb.JobSpec{Service: &pb.ServiceSpec{}, Roles: []*pb.RoleSpec{{Count: 1}}}
	single := &pb.JobSpec{Roles: []*pb.RoleSpec{{Count: 1}}}
	together := &pb.JobSpec{Placement: &pb.PlacementSpec{Within: "node"}, Roles: gang.Roles}
	condition := &pb.JobSpec{Placement: &pb.PlacementSpec{Where: &pb.Expr{Expr: &pb.Expr_Match{Match: &pb.ExprMatch{Key: "rack"}}}}, Roles: gang.Roles}
	for _, c := range []struct {
		what  string
		spec  *pb.JobSpec
		reach bool // whether the node accepts inbound connections
		want  string
	}{
		{"a single task", single, false, ""},
		{"a gang", gang, false, "no eligible nodes: the job requires nodes where tasks accept inbound connections from ranks on other nodes (not required with --within node)"},
		{"a gang on one node", together, false, ""},
		{"a gang, reached", gang, true, ""},
		{"a service", service, false, ""},
		{"a service whose replicas are gangs", &pb.JobSpec{Service: service.Service, Roles: gang.Roles}, false, "no eligible nodes: the job requires nodes where tasks accept inbound connections from ranks"},
		{"a gang with a condition", condition, false, "no eligible nodes: the job requires nodes where tasks accept inbound connections from ranks on other nodes"},
	} {
		node := &pb.Node{Id: "n", Labels: map[string]string{"rack": "r1"}}
		if !c.reach {
			node.Unreached = "nobody answers there"
		}
		nodes := []scheduler.Node{{ID: "n", Name: "n", Labels: NodeLabels(node), CPU: 1, PortMin: 1, PortMax: 9}}
		reason := scheduler.CheckFeasible(WithReachabilityConstraints([]scheduler.Job{JobFromSpec(c.spec)}, nodes)[0], nodes).Text
		if c.want == "" && reason != "" || !strings.HasPrefix(reason, c.want) {
			t.Errorf("%s: CheckFeasible() = %q, want %q", c.what, reason, c.want)
		}
	}
}

package api

import (
	"strings"
	"testing"

	"llmos/fsm"
	pb "llmos/proto/llmos/v1"
)

// TestSubmitWarnsAboutNodesThatCannotEnforceResourceLimit checks that a job with a resource limit gets a
// warning that lists exactly the eligible nodes that cannot enforce the limit.
func TestSubmitWarnsAboutNodesThatCannotEnforceResourceLimit(t *testing.T) {
	f := fsm.New()
	commands := []*pb.Command{{Op: &pb.Command_InitCluster{InitCluster: &pb.InitCluster{Meta: &pb.ClusterMeta{ClusterId: "c-000000000001", Name: "t", StateVersion: fsm.StateVersion}}}}}
	for _, n := range []*pb.Node{
		{Id: "n-1", Name: "free", Addr: "a:1", CpuMilli: 8000, MemoryBytes: 64 << 30, PortMin: 1, PortMax: 9, Unheld: []string{"memory", "cpu", "pids"}},
		{Id: "n-2", Name: "held", Addr: "b:1", CpuMilli: 8000, MemoryBytes: 64 << 30, PortMin: 1, PortMax: 9},
		{Id: "n-3", Name: "small", Addr: "c:1", CpuMilli: 8000, MemoryBytes: 1 << 30, PortMin: 1, PortMax: 9, Unheld: []string{"memory"}},
	} {
		commands = append(commands, &pb.Command{Op: &pb.Command_RegisterNode{RegisterNode: &pb.RegisterNode{Node: n}}})
	}
	for i, r := range f.Apply(1, &pb.Entry{Commands: commands}) {
		if r.Fault != nil {
			t.Fatalf("applying command %d failed: %v", i, r.Fault)
		}
	}
	for _, c := range []struct {
		what      string
		resources *pb.Resources
		node      string
		want      []string
	}{
		{"no limit", &pb.Resources{CpuMilli: 1000}, "", nil},
		{"memory", &pb.Resources{MemoryBytes: 4 << 30}, "", []string{"role w: the memory limit of 4 GiB is not enforced on free, because the agent"}},
		{"little memory", &pb.Resources{MemoryBytes: 1 << 29}, "", []string{"role w: the memory limit of 512 MiB is not enforced on free, small, because the agent"}},
		{"processes", &pb.Resources{Pids: 64}, "", []string{"role w: the limit of 64 processes and threads is not enforced on free, because the agent"}},
		{"another node", &pb.Resources{MemoryBytes: 4 << 30, Pids: 64}, "held", nil},
	} {
		spec := &pb.JobSpec{Roles: []*pb.RoleSpec{{Name: "w", Count: 2, Resources: c.resources}}}
		if c.node != "" {
			spec.Placement = &pb.PlacementSpec{Where: &pb.Expr{Expr: &pb.Expr_Match{Match: &pb.ExprMatch{Key: "node", Values: []string{c.node}}}}}
		}
		got := unenforcedLimitWarnings(f.State(), spec)
		if len(got) != len(c.want) || len(got) == 1 && !strings.HasPrefix(got[0], c.want[0]) {
			t.Errorf("%s: unenforcedLimitWarnings() = %q, want %q", c.what, got, c.want)
		}
	}
}

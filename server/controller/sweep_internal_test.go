package controller

import (
	"maps"
	"slices"
	"testing"

	pb "llmos/proto/llmos/v1"
)

func TestSweepTaskGetsItsValuesOrFailsOnOldAgent(t *testing.T) {
	sweep := &pb.ArraySpec{Count: 2, Parameters: []*pb.SweepParameter{{Name: "lr", Values: []string{"1e-3", "1e-4"}}}}
	own, values := []string{"train"}, map[string]string{"lr": "1e-4"}
	for _, c := range []struct {
		name    string
		array   *pb.ArraySpec
		agent   *pb.Node
		values  map[string]string
		command []string
	}{
		{"current agent", sweep, &pb.Node{Sandbox: &pb.NodeSandbox{}}, values, own},
		{"old agent", sweep, &pb.Node{}, values, []string{"/bin/sh", "-c", sweepUnsupportedScript}},
		{"old agent, plain array", &pb.ArraySpec{Count: 2}, &pb.Node{}, nil, own},
	} {
		stored := &pb.RoleSpec{Command: own}
		a := &pb.Assignment{ArrayIndex: 1, Role: stored}
		assignParameters(a, c.array, c.agent)
		if !maps.Equal(a.Parameters, c.values) || !slices.Equal(a.Role.Command, c.command) {
			t.Errorf("%s: assignParameters() set %v and the command %q, want %v and %q", c.name, a.Parameters, a.Role.Command, c.values, c.command)
		}
		if !slices.Equal(stored.Command, own) {
			t.Errorf("%s: assignParameters() changed the stored command to %q, want %q", c.name, stored.Command, own)
		}
	}
}

package api

import (
	"testing"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
)

// TestSubmitRejectsUnsatisfiablePlacement checks that a placement constraint is rejected, with the
// field name, only if no registered node satisfies it.
func TestSubmitRejectsUnsatisfiablePlacement(t *testing.T) {
	r := newFakeCluster(t)
	api := pb.NewClusterServiceClient(r.dialAs(r.startServer("s-000000000001"), roleUser, "jane"))
	match := func(key string, values ...string) *pb.Expr {
		return &pb.Expr{Expr: &pb.Expr_Match{Match: &pb.ExprMatch{Key: key, Values: values}}}
	}
	not := func(e *pb.Expr) *pb.Expr { return &pb.Expr{Expr: &pb.Expr_Not{Not: e}} }
	both := func(of ...*pb.Expr) *pb.Expr { return &pb.Expr{Expr: &pb.Expr_All{All: &pb.ExprList{Of: of}}} }
	submit := func(name string, gpus int32, p *pb.PlacementSpec) error {
		spec := simpleSpec(name, 1)
		spec.Roles[0].Resources.Gpus, spec.Placement = gpus, p
		_, err := api.SubmitJob(testContext(t), &pb.SubmitJobRequest{Spec: spec})
		return err
	}
	if err := submit("early", 0, &pb.PlacementSpec{Where: match("rack", "r7")}); err != nil {
		t.Errorf("SubmitJob() in a cluster without nodes returned %v, want success", err)
	}
	r.registerNode("n-000000000001", "a", "127.0.0.1:1", 8)
	r.registerNode("n-000000000002", "b", "127.0.0.1:2", 2)
	for _, c := range []struct {
		name  string
		gpus  int32
		place *pb.PlacementSpec
		field string
		words string
	}{
		{"rack", 0, &pb.PlacementSpec{Where: match("rack", "r7")}, "placement.where", "no eligible nodes: the job requires nodes where rack is r7; no node has the label rack"},
		{"none", 0, &pb.PlacementSpec{Where: both(match("node", "a"), match("node", "b"))}, "placement.where",
			"no eligible nodes: the job requires nodes where node is a and node is b, but no single node meets all of these conditions"},
		{"small", 8, &pb.PlacementSpec{Where: not(match("node", "a"))}, "placement.where", "needs 8 GPUs, but the largest node has 2 (2 in the whole cluster) (counting only the 1 node where not (node is a))"},
		{"row", 0, &pb.PlacementSpec{Within: "row"}, "placement.within", "requires all tasks within one row, but no node has the label row"},
		{"over", 0, &pb.PlacementSpec{Spread: "row"}, "placement.spread", "requires tasks to be spread by row, but no node has the label row"},
		{"fine", 8, &pb.PlacementSpec{Where: match("gpu_model", "H100-80GB"), Within: "node"}, "", ""},
	} {
		err := submit(c.name, c.gpus, c.place)
		if c.field == "" {
			if err != nil {
				t.Errorf("%s: SubmitJob() returned %v, want success", c.name, err)
			}
			continue
		}
		checkErrorKind(t, c.name, err, kindNoCapacity)
		if f := fault.From(err).Fault; f.Field != c.field || f.Message != c.words {
			t.Errorf("%s: SubmitJob() rejected field %q with %q, want field %q with %q", c.name, f.Field, f.Message, c.field, c.words)
		}
	}
}

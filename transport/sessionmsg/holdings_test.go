package sessionmsg

import (
	"testing"

	"google.golang.org/protobuf/proto"

	pb "llmos/proto/llmos/v1"
)

func TestJoinerCompletesPartialHoldings(t *testing.T) {
	part := func(step int64, held bool) *pb.Holding {
		return &pb.Holding{Checkpoint: &pb.Checkpoint{JobId: "train-1", Epoch: 1, Step: step}, Held: held}
	}
	version := &pb.Holding{Checkpoint: &pb.Checkpoint{Artifact: "model", Epoch: 1}, Held: true}
	retention := []*pb.TreeRetention{{JobId: "train-1"}}
	var joiner DesiredJoiner
	for _, step := range []struct {
		name       string
		sent, want *pb.Holdings
	}{
		{"a partial list without a base", &pb.Holdings{Partial: true}, nil},
		{
			"a complete list",
			&pb.Holdings{Holdings: []*pb.Holding{version, part(1, true), part(2, false)}},
			&pb.Holdings{Holdings: []*pb.Holding{version, part(1, true), part(2, false)}},
		},
		{"no list", nil, nil},
		{
			"a change and a removal",
			&pb.Holdings{Partial: true, Holdings: []*pb.Holding{part(2, true)}, Removed: []*pb.Checkpoint{part(1, true).Checkpoint}, TreeRetention: retention},
			&pb.Holdings{Holdings: []*pb.Holding{version, part(2, true)}, TreeRetention: retention},
		},
		{"no change", &pb.Holdings{Partial: true}, &pb.Holdings{Holdings: []*pb.Holding{version, part(2, true)}}},
	} {
		if got := joiner.Add(&pb.Desired{Holdings: step.sent}).Holdings; !proto.Equal(got, step.want) {
			t.Errorf("Add() of %s returned the holdings %v, want %v", step.name, got, step.want)
		}
	}
}

func TestSplitKeepsAllFieldsOfHoldings(t *testing.T) {
	d := newLargeDesiredState(0, 20000)
	d.Holdings.Partial = true
	d.Holdings.Removed = []*pb.Checkpoint{{Artifact: "model"}}
	d.Holdings.TreeRetention = []*pb.TreeRetention{{JobId: "train-1"}}
	parts := mustSplit(t, d)
	last := parts[len(parts)-1].Holdings
	if !last.Partial || len(last.Removed) != 1 || len(last.TreeRetention) != 1 {
		t.Errorf("the last part has the holdings %v, want all fields but the list", last)
	}
}

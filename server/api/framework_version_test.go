package api

import (
	"testing"

	"llmos/fsm"
	"llmos/fsm/stateversion"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
)

func TestRayJobRequiresFinishedUpgrade(t *testing.T) {
	for version, want := range map[uint32]string{
		stateversion.Ray - 1: "framework: ray requires state version 8, but this cluster is at state version 7; upgrade every server, then run: llmos upgrade finish",
		stateversion.Ray:     "",
	} {
		f := fsm.New()
		meta := &pb.ClusterMeta{ClusterId: "c-000000000001", Name: "t", StateVersion: version}
		f.Apply(1, &pb.Entry{Commands: []*pb.Command{{Op: &pb.Command_InitCluster{InitCluster: &pb.InitCluster{Meta: meta}}}}})
		got := ""
		if err := checkFrameworkVersion(f.State(), &pb.JobSpec{Framework: pb.Framework_FRAMEWORK_RAY}); err != nil {
			got = fault.From(err).Fault.Message + "; " + fault.From(err).Fault.Hint
		}
		if got != want {
			t.Errorf("checkFrameworkVersion() at state version %d returned %q, want %q", version, got, want)
		}
	}
}

package fsm

import (
	"testing"

	pb "llmos/proto/llmos/v1"
)

func TestTemporaryOutputOfOtherScopeIsRejectedAtSubmission(t *testing.T) {
	wantByVersion := map[uint32]pb.ErrorKind{9: pb.ErrorKind_ERROR_KIND_UNSPECIFIED, 10: pb.ErrorKind_ERROR_KIND_CONFLICT}
	for version, want := range wantByVersion {
		s := newTeamState(t, version)
		public := &pb.PublishArtifact{NodeId: "n-a", User: "ann", Version: weightsContent("model", 1)}
		s.must(&pb.Command{Op: &pb.Command_PublishArtifact{PublishArtifact: public}})
		spec := sweepSpec("")
		spec.Roles[0].Outputs[0].KeepMs = 1000
		if got := s.apply(submitAs("ann", spec)).Fault; got.GetKind() != want {
			t.Errorf("at state version %d, the submission has the error %v, want %v", version, got, want)
		}
	}
}

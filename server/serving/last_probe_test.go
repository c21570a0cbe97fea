package serving_test

import (
	"slices"
	"testing"

	pb "llmos/proto/llmos/v1"
	"llmos/server/serving"
)

func TestExplanationContainsFailingProbes(t *testing.T) {
	replica := func(id string, state pb.JobState, lastProbe string) serving.Replica {
		return serving.Replica{Job: &pb.Job{Id: id, State: state, Replica: &pb.ReplicaStatus{Revision: 1, Reason: "an earlier result"}}, LastProbe: lastProbe}
	}
	failing := replica("web-1_0", pb.JobState_JOB_STATE_RUNNING, "status 404")
	for _, c := range []struct {
		other          serving.Replica
		reason, detail string
	}{
		{replica("web-1_1", pb.JobState_JOB_STATE_RUNNING, "status 500"),
			"0 of 2 replicas ready: replica web-1_0 is not ready yet: status 404", "replica web-1_1 is not ready: status 500"},
		{replica("web-1_1", pb.JobState_JOB_STATE_PENDING, ""),
			"0 of 2 replicas ready: replica web-1_1 is pending: no GPU is free; replica web-1_0 is not ready: status 404", ""},
	} {
		job := &pb.Job{Id: "web-1", State: pb.JobState_JOB_STATE_RUNNING, Spec: &pb.JobSpec{Service: &pb.ServiceSpec{ReplicasMin: 2, ReplicasMax: 2}},
			Serving: &pb.ServiceStatus{Revision: 1, Replicas: 2}}
		snapshot := &serving.ServiceSnapshot{Job: job, Replicas: []serving.Replica{failing, c.other}, Traffic: serving.NewTrafficTable(0)}
		x := serving.NewReconciler().Explain(snapshot, func(string) *pb.Explanation { return &pb.Explanation{Reason: "no GPU is free"} }, func(string) bool { return false })
		if x.Reason != c.reason || c.detail != "" && !slices.Contains(x.Details, c.detail) {
			t.Errorf("Explain() returned the reason %q with details %q, want %q with detail %q", x.Reason, x.Details, c.reason, c.detail)
		}
	}
}

package admission

import (
	"testing"

	"llmos/fsm/access"
	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
)

// fullState has the maximum number of unfinished jobs, which is too many to create in a test. Package
// fsm tests the other rules.
type fullState struct{ *state.State }

func (s fullState) UnfinishedJobCount() int { return s.MaxUnfinishedJobs() }

func TestFullClusterRejectsNewJobsAndAcceptsChanges(t *testing.T) {
	txn := state.Begin(state.New(), 1, 1)
	txn.PutCluster(&pb.ClusterMeta{StateVersion: 9})
	st := txn.Commit()
	cluster := Cluster{State: fullState{st}, Users: access.NewTable(st)}
	for origin := range Origin(len(rulesByOrigin)) {
		want := ""
		switch origin {
		case Submission, CronRun, OwnedService, Evaluation, Spare, Replica:
			want = "the cluster already has 1200000 unfinished jobs and cannot accept more"
		}
		ticket, f := Admit(cluster, Request{Origin: origin, Spec: &pb.JobSpec{}})
		if f.GetMessage() != want || (ticket.Spec() == nil) != (f != nil) {
			t.Errorf("Admit() for origin %d returned %v and %v, want the error %q", origin, ticket, f, want)
		}
	}
}

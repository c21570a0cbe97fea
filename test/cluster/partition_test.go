package cluster_test

import (
	"context"
	"fmt"
	"sync"
	"testing"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/test/cluster"
	"llmos/test/harness/wait"
)

// TestPartitionedLeaderRejectsReadsAndWrites cuts the leader's Raft, gossip and RPC traffic to the
// other two servers. From that moment, the old leader must not accept a write or serve a
// linearizable read, while the majority keeps working. After the partition heals, all states must
// be equal and contain none of the rejected writes.
func TestPartitionedLeaderRejectsReadsAndWrites(t *testing.T) {
	t.Parallel()
	c := cluster.Start(t, 3)
	before := submit(t, c, newJobSpec("before", 1, 1, 0), "r-before")
	c.WaitSameState()
	old := c.Leader()
	c.Network.Cut(old.Config.Listen)

	// Send requests immediately, before the old leader detects that it has lost its quorum.
	ctx := c.Context()
	wrote := make(chan error, 1)
	go func() {
		_, err := old.Propose(ctx, submitCommand("r-lonely", "lonely"))
		wrote <- err
	}()
	_, err := old.ConsistentState(ctx)
	checkErrorKind(t, "a read of the minority's leader", err, notLeader, unavailable)
	err = <-wrote
	checkErrorKind(t, "a write to the minority's leader", err, notLeader, unavailable, pb.ErrorKind_ERROR_KIND_UNKNOWN)
	maybe := fault.Kind(err) == pb.ErrorKind_ERROR_KIND_UNKNOWN

	// Send more requests to the old leader's API while the majority accepts writes.
	var minority sync.WaitGroup
	minority.Go(func() { checkOnlyStaleReadsWork(t, ctx, c.API(old), before) })
	var meanwhile []string
	for i := range 5 {
		meanwhile = append(meanwhile, submit(t, c, newJobSpec(fmt.Sprintf("meanwhile%d", i), 1, 1, 0), ""))
	}
	if old.LocalState().Job(meanwhile[0]) != nil {
		t.Fatal("the partitioned leader has a job that the majority accepted, want no replication across the partition")
	}
	wait.For(t, "the leader to mark the partitioned server unreachable", func() bool {
		for _, s := range c.Leader().ClusterStatus(ctx, true).Servers {
			if s.Id == old.ServerID() {
				return !s.Reachable
			}
		}
		return false
	})
	minority.Wait()

	c.Network.Heal(old.Config.Listen)
	wait.For(t, "the healed server to catch up", func() bool { return old.LocalState().Job(meanwhile[4]) != nil })
	s := c.WaitSameState()
	for _, id := range append(meanwhile, before) {
		if s.Job(id) == nil {
			t.Errorf("the state lacks the acknowledged job %s", id)
		}
	}
	if done := s.RequestRecord("r-lonely"); done != nil && !maybe {
		t.Errorf("the state has the record %v of a rejected proposal, want none", done)
	}
	if done := s.RequestRecord("r-cut"); done != nil {
		t.Errorf("the state has the record %v of a submit that the partitioned leader rejected, want none", done)
	}
}

// checkOnlyStaleReadsWork checks that a server without a quorum rejects everything except stale
// reads.
func checkOnlyStaleReadsWork(t *testing.T, ctx context.Context, api pb.ClusterServiceClient, known string) {
	var calls sync.WaitGroup
	calls.Go(func() {
		_, err := api.SubmitJob(ctx, newSubmitRequest("r-cut", newJobSpec("cut", 1, 1, 0)))
		checkErrorKind(t, "a submit to the minority", err, notLeader, unavailable)
	})
	calls.Go(func() {
		_, err := api.GetJob(ctx, &pb.GetJobRequest{JobId: known})
		checkErrorKind(t, "a read of the minority", err, notLeader, unavailable)
	})
	if v, err := api.GetJob(ctx, &pb.GetJobRequest{JobId: known, Stale: true}); err != nil || v.Job.Id != known {
		t.Errorf("a stale GetJob() on the partitioned leader returned %v, %v; want the job", v, err)
	}
	calls.Wait()
}

func submitCommand(request, name string) *pb.Command {
	return &pb.Command{Op: &pb.Command_SubmitJob{SubmitJob: &pb.SubmitJob{RequestId: request, Spec: newJobSpec(name, 1, 1, 0)}}}
}

package cluster_test

import (
	"fmt"
	"math"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	pb "llmos/proto/llmos/v1"
	"llmos/server"
	"llmos/test/cluster"
	"llmos/test/harness/wait"
)

// TestJobArchiveIsTransferredWithRaftSnapshot archives jobs while one server is down for so long
// that it needs a snapshot. Another server joins later. Every server must find every job, and
// replaying the log after a restart must not archive a job twice.
func TestJobArchiveIsTransferredWithRaftSnapshot(t *testing.T) {
	t.Parallel()
	timing := server.FastTiming()
	timing.SnapshotThreshold, timing.SnapshotInterval, timing.TrailingLogs = 20, 50*time.Millisecond, 5
	c := cluster.Start(t, 3, cluster.WithTiming(timing))
	end := func(name string) {
		t.Helper()
		id := submit(t, c, newJobSpec(name, 1, 1, 0), "r-"+name)
		if _, err := c.Client().StopJob(c.Context(), &pb.StopJobRequest{JobId: id, Reason: "enough of " + name}); err != nil {
			t.Fatal(err)
		}
		results, err := c.Leader().Propose(c.Context(), &pb.Command{Op: &pb.Command_Collect{Collect: &pb.Collect{JobsFinishedBeforeMs: math.MaxInt64}}})
		if err != nil || results[0].Fault != nil {
			t.Fatal(results, err)
		}
	}
	end("first")
	lagging := followers(c, c.Leader())[0]
	last := c.WaitSameState().Index()
	_ = lagging.Stop()
	for i := range 30 {
		end(fmt.Sprintf("job%d", i))
	}
	wait.For(t, "a snapshot beyond the follower's log", func() bool {
		newest, _ := listSnapshots(t, c.Leader())
		return newest > last+2*timing.TrailingLogs+timing.SnapshotThreshold
	})
	lagging.Start()
	joined := c.AddServer()
	c.WaitSameState()
	for again := range 2 {
		leader := c.Leader()
		want, err := leader.Archive().Header()
		if err != nil || want.Jobs != 31 {
			t.Fatalf("the leader's archive is %v (%v), want 31 jobs", want, err)
		}
		for _, s := range c.Servers {
			got, err := s.Archive().Header()
			if err != nil || got.Jobs != want.Jobs || got.RawBytes != want.RawBytes || got.Index != want.Index {
				t.Errorf("round %d: the archive header of %s is %v (error: %v), want the leader's %v", again, s.ServerID(), got, err, want)
			}
			if s.LocalState().Job("job7-1") != nil {
				t.Error("the state still contains the archived job job7-1, want it removed")
			}
		}
		if e, err := joined.Archive().FindJob("first"); err != nil || e == nil || e.Job.Reason != "stopped by "+e.Job.User+": enough of first" || len(e.Events) == 0 {
			t.Errorf("FindJob(first) on the new server returned %v, %v; want the stopped job with its events", e, err)
		}
		view, err := c.Client().GetJob(c.Context(), &pb.GetJobRequest{JobId: "job7"})
		if err != nil || view.Job.Id != "job7-1" || view.Job.State != pb.JobState_JOB_STATE_CANCELLED {
			t.Errorf("GetJob(job7) returned %v, %v; want the cancelled job job7-1", view, err)
		}
		for _, s := range c.Servers {
			_ = s.Stop()
		}
		for _, s := range c.Servers {
			s.Start()
		}
		if now := c.WaitSameState(); proto.Size(now.Cluster()) == 0 {
			t.Error("the cluster record is empty after the restart, want the stored record")
		}
	}
}

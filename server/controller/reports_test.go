package controller

import (
	"testing"
	"time"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
)

// controllerWithGang returns a controller whose state has attempt 2 of job train-1, which has saved step 10.
// Node n-1 runs rank 0.
func controllerWithGang(ranks int32) *Controller {
	x := state.Begin(state.New(), 1, 1)
	spec := &pb.JobSpec{Name: "train", Roles: []*pb.RoleSpec{{Count: ranks}}}
	x.PutJob(&pb.Job{Id: "train-1", Spec: spec, SubmitIndex: 1, State: pb.JobState_JOB_STATE_PENDING, Epoch: 2, SavedStep: 10, SavedMs: 1})
	for epoch := uint64(1); epoch <= 2; epoch++ {
		x.PutAttempt(&pb.Attempt{JobId: "train-1", Epoch: epoch, WorldSize: ranks, State: pb.AttemptState_ATTEMPT_STATE_LIVE})
		x.PutTask(&pb.Task{Id: state.TaskID("train-1", epoch, 0), JobId: "train-1", Epoch: epoch, NodeId: "n-1", State: pb.TaskState_TASK_STATE_ASSIGNED})
	}
	return &Controller{st: x.Commit(), now: time.Second}
}

func shardReport(node string, epoch uint64, step int64) *queuedReport {
	shard := &pb.Checkpoint{JobId: "train-1", Epoch: epoch, Step: step, Name: "save", ManifestSha256: []byte{1}}
	return &queuedReport{node: node, kind: reportTaskUpdates, checkpoints: []*pb.CheckpointReport{{Checkpoint: shard}}}
}

func TestShardReportsOfLargeGangAreCoalesced(t *testing.T) {
	c := controllerWithGang(minCoalescedRanks - 1)
	c.enqueueAgentReport(shardReport("n-1", 2, 11))
	if !c.reports.isDue(c.now) {
		t.Error("the shard of a small gang waits, want an immediate proposal")
	}

	c = controllerWithGang(2000)
	c.enqueueAgentReport(shardReport("n-1", 2, 11))
	deadline := c.now + 2000*coalescingPerRank
	c.now += time.Millisecond
	c.enqueueAgentReport(shardReport("n-2", 2, 11))
	if c.reports.isDue(c.now) || !c.reports.isDue(deadline) || c.reports.nextWakeup(c) != deadline {
		t.Errorf("nextWakeup() = %v, want the shards of a large gang to wait until %v", c.reports.nextWakeup(c), deadline)
	}
	c.enqueueAgentReport(&queuedReport{node: "n-3", reports: []*pb.TaskReport{{}}})
	if !c.reports.isDue(c.now) {
		t.Error("a task report waits behind shards, want an immediate proposal")
	}
}

func TestRejectedSaveIsQueuedAsEventOncePerJob(t *testing.T) {
	for _, test := range []struct {
		name   string
		report *queuedReport
		fault  *pb.Fault
		want   int
	}{
		{"accepted save", shardReport("n-1", 2, 11), nil, 0},
		{"rejected save", shardReport("n-1", 2, 11), &pb.Fault{Message: "why"}, 1},
		{"late save of an earlier attempt", shardReport("n-1", 1, 11), &pb.Fault{Message: "why"}, 1},
		{"pruned save of an earlier attempt", shardReport("n-1", 1, 9), &pb.Fault{Message: "why"}, 0},
		{"copy on another node", shardReport("n-2", 2, 11), &pb.Fault{Message: "why"}, 0},
	} {
		c := controllerWithGang(2)
		result := &pb.Result{Fault: test.fault}
		c.reports.inflight = []*queuedReport{test.report, test.report}
		c.reports.inflightCommands = 2
		c.reports.proposalDone(c, ProposalDone{Results: []*pb.Result{result, result}}, true)
		if len(c.reports.queue) != test.want {
			t.Fatalf("%s: proposalDone() queued %d reports, want %d", test.name, len(c.reports.queue), test.want)
		}
		for _, queued := range c.reports.queue {
			if got := queued.toCommands()[0].GetRegisterCheckpoint().GetCheckpoint(); got.GetFault() != "why" || len(got.ManifestSha256) > 0 {
				t.Errorf("%s: the queued checkpoint is %v, want the fault and no manifest", test.name, got)
			}
		}
	}
}

package api

import (
	"fmt"
	"strings"
	"testing"

	pb "llmos/proto/llmos/v1"
)

// TestJobReportCountsTrainingStepsRepeatedAfterFailure uses a job that repeats two training steps
// after a rank fails.
func TestJobReportCountsTrainingStepsRepeatedAfterFailure(t *testing.T) {
	r := newFakeCluster(t)
	leader, host := r.startServer("s-000000000001"), r.startFakeAgent(testNode)
	r.registerNode(testNode, testNode, host.addr, 0)
	id := r.submitJob("x", 2)
	for epoch, steps := range []string{"1 2 3 4", "3 4 5"} {
		r.placeJob(id, testNode)
		r.reportAllTaskStates(id, testNode, taskRunning)
		for step := range strings.FieldsSeq(steps) {
			host.appendLog(taskID(id, uint64(epoch+1), 1), fmt.Sprintf("@llmos step=%s\n", step))
		}
		host.appendLog(taskID(id, uint64(epoch+1), 0), "no steps\n")
		if epoch == 0 {
			r.reportTaskState(id, testNode, 1, taskFailed, 1)
			r.reportTaskState(id, testNode, 0, pb.TaskState_TASK_STATE_STOPPED, 143)
		}
	}
	resp, err := r.newClient("jane", leader).GetReport(testContext(t), &pb.GetReportRequest{JobId: "x"})
	if err != nil {
		t.Fatal(err)
	}
	var sum int64
	share := 0.0
	for _, part := range resp.Parts {
		sum += part.Ms
		share += part.Share
	}
	if resp.Attempts != 2 || sum != resp.HeldMs || resp.Widest != 2 || resp.Devices {
		t.Errorf("GetReport() = %v, want 2 attempts, Widest 2, no devices and HeldMs = %d", resp, sum)
	}
	if resp.HeldMs > 0 && (share < 0.999 || share > 1.001) {
		t.Errorf("the time shares in the report add up to %v, want 1", share)
	}
	if len(resp.Losses) != 1 || resp.Losses[0].Epoch != 1 || resp.Losses[0].Cause != "rank 1 exited with code 1" || resp.Losses[0].Node != testNode {
		t.Errorf("the report lists the losses %v, want one for attempt 1 because rank 1 exited with code 1", resp.Losses)
	}
}

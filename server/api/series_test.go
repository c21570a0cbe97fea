package api

import (
	"fmt"
	"testing"

	pb "llmos/proto/llmos/v1"
	"llmos/proto/taskconventions"
)

// TestJobMetricsRemainReadableAcrossAttemptsAndNodeLoss reads the metrics and resource usage of tasks
// across attempts, through any server. After the tasks' node is lost, the series come from
// replicas.
func TestJobMetricsRemainReadableAcrossAttemptsAndNodeLoss(t *testing.T) {
	r := newFakeCluster(t)
	leader, follower := r.startServer("s-000000000001"), r.startServer("s-000000000002")
	hosts := map[string]*fakeAgent{}
	for _, id := range []string{testNode, "n-000000000002"} {
		hosts[id] = r.startFakeAgent(id)
		r.registerNode(id, id, hosts[id].addr, 0)
	}
	id := r.submitJob("x", 1)
	for epoch, code := range []pb.TaskState{taskFailed, taskRunning} {
		r.placeJob(id, testNode)
		r.reportAllTaskStates(id, testNode, taskRunning)
		task := taskID(id, uint64(epoch+1), 0)
		hosts[testNode].appendLog(task, fmt.Sprintf("noise\n@llmos step=1 loss=%d\n", epoch+5))
		hosts[testNode].appendLog(task+taskconventions.UsageLogSuffix, "@llmos cpu=2\n")
		if code == taskFailed {
			r.reportTaskState(id, testNode, 0, code, 1)
		}
	}
	getSeries := func(req *pb.GetSeriesRequest) (got string) {
		t.Helper()
		req.JobId = "x"
		resp, err := r.newClient("jane", follower, leader).GetSeries(testContext(t), req)
		if err != nil {
			return err.Error()
		}
		for _, s := range resp.Series {
			got += fmt.Sprintf("%s%s %d:%v ", s.Name, s.Unit, s.Epoch, s.Value)
		}
		return got
	}
	if got, want := getSeries(&pb.GetSeriesRequest{}), "cpucores 1:[2] cpucores 2:[2] loss 1:[5] loss 2:[6] step 1:[1] step 2:[1] "; got != want {
		t.Errorf("GetSeries() = %q, want %q", got, want)
	}
	if got, want := getSeries(&pb.GetSeriesRequest{Epoch: 2, Names: []string{"loss"}}), "loss 2:[6] "; got != want {
		t.Errorf("GetSeries() for attempt 2 = %q, want %q", got, want)
	}
	if got, want := getSeries(&pb.GetSeriesRequest{Epoch: 3}), "epoch: job "+id+" has no attempt 3 yet"; got != want {
		t.Errorf("GetSeries() for attempt 3 = %q, want %q", got, want)
	}
	task, copies := taskID(id, 2, 0), hosts["n-000000000002"]
	copies.updateAndNotify(func() {
		copies.copies[task] = &taskOutput{text: "@llmos loss=7\n"}
		copies.copies[task+taskconventions.UsageLogSuffix] = &taskOutput{text: "@llmos cpu=3\n"}
	})
	hosts[testNode].stop()
	if got, want := getSeries(&pb.GetSeriesRequest{Epoch: 2}), "cpucores 2:[3] loss 2:[7] "; got != want {
		t.Errorf("GetSeries() from replicas = %q, want %q", got, want)
	}
}

// TestMetricsOfAnyRankCanBeRequestedInVeryLargeJob requests the series of a single rank in a job that
// has more than maxSeriesTasks tasks.
func TestMetricsOfAnyRankCanBeRequestedInVeryLargeJob(t *testing.T) {
	r := newFakeCluster(t)
	leader, host := r.startServer("s-000000000001"), r.startFakeAgent(testNode)
	r.registerNode(testNode, testNode, host.addr, 0)
	const ranks = maxSeriesTasks + 6
	id := r.submitJob("wide", ranks)
	r.placeJob(id, testNode)
	r.reportAllTaskStates(id, testNode, taskRunning)
	for rank := range ranks {
		host.appendLog(taskID(id, 1, rank), fmt.Sprintf("@llmos loss=%d\n", rank))
		host.appendLog(taskID(id, 1, rank)+taskconventions.UsageLogSuffix, "")
	}
	for _, c := range []struct {
		rank   int32
		values string
	}{
		{0, "0:[0]"},
		{maxSeriesTasks + 5, "69:[69]"},
		{ranks, "rank: job " + id + " has no rank 70 (hint: use a rank from 0 to 69)"},
		{-1, "the rank and the attempt number must not be negative (hint: ranks start at 0 and attempts start at 1; omit a field to select all)"},
	} {
		resp, err := r.newClient("jane", leader).GetSeries(testContext(t), &pb.GetSeriesRequest{JobId: id, Rank: &c.rank})
		got := fmt.Sprint(err)
		if err == nil && len(resp.Series) == 1 {
			got = fmt.Sprintf("%d:%v", resp.Series[0].Rank, resp.Series[0].Value)
		}
		if got != c.values {
			t.Errorf("GetSeries() for rank %d = %s, want %s", c.rank, got, c.values)
		}
	}
}

package api

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"testing"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
)

// watchJobViews watches a job in the background and sends each view to the first channel. When the
// watch ends, views closes that channel and sends the watch's error to the second.
func (r *fakeCluster) watchJobViews(c interface {
	WatchJob(context.Context, string, func(*pb.JobView) error) error
}, job string) (<-chan *pb.JobView, <-chan error) {
	out, end := make(chan *pb.JobView, 1024), make(chan error, 1)
	ctx := testContext(r.t)
	go func() {
		err := c.WatchJob(ctx, job, func(v *pb.JobView) error { out <- v; return nil })
		close(out)
		end <- err
	}()
	return out, end
}

// waitForView returns the first view for which is returns true.
func waitForView(t *testing.T, action string, views <-chan *pb.JobView, is func(*pb.JobView) bool) *pb.JobView {
	t.Helper()
	for v := range views {
		if is(v) {
			return v
		}
	}
	t.Fatalf("the watch ended while waiting for the job view %q", action)
	return nil
}

func hasJobState(s pb.JobState) func(*pb.JobView) bool {
	return func(v *pb.JobView) bool { return v.Job.State == s }
}

// TestWatchJobSurvivesLeaderChange watches a job from submission to completion while the leader
// changes.
func TestWatchJobSurvivesLeaderChange(t *testing.T) {
	r := newFakeCluster(t)
	a, b := r.startServer("s-000000000001"), r.startServer("s-000000000002")
	const node = "n-000000000001"
	r.registerNode(node, "a", "127.0.0.1:1", 0)
	r.setReasonAndProgress("all CPUs are taken")
	id := r.submitJob("x", 2)
	views, end := r.watchJobViews(r.newClient("jane", b, a), "x")

	v := waitForView(t, "pending", views, hasJobState(pb.JobState_JOB_STATE_PENDING))
	if v.WaitingReason != "all CPUs are taken" || len(v.Events) == 0 {
		t.Errorf("the first job view is %v, want the pending reason \"all CPUs are taken\" and events", v)
	}
	r.setReasonAndProgress("no node has answered")
	waitForView(t, "a new reason without a change of state", views, func(v *pb.JobView) bool { return v.WaitingReason == "no node has answered" })
	r.placeJob(id, node)
	v = waitForView(t, "running", views, hasJobState(pb.JobState_JOB_STATE_RUNNING))
	if v.Attempt.GetEpoch() != 1 || len(v.Tasks) != 2 || len(v.Allocations) != 2 {
		t.Errorf("the view of the running job is %v, want attempt 1 with 2 tasks and 2 allocations", v)
	}
	r.setReasonAndProgress("", &pb.Progress{TaskId: taskID(id, 1, 0), Step: 7, Steps: 10})
	waitForView(t, "progress", views, func(v *pb.JobView) bool { return len(v.Progress) == 1 && v.Progress[0].Step == 7 })

	r.setLeader(b.id) // The stream from server a breaks, and the client resumes it on server b.
	r.setReasonAndProgress("", &pb.Progress{TaskId: taskID(id, 1, 0), Step: 8, Steps: 10})
	waitForView(t, "progress after the leader change", views, func(v *pb.JobView) bool { return len(v.Progress) == 1 && v.Progress[0].Step == 8 })
	r.reportAllTaskStates(id, node, taskRunning)
	r.reportAllTaskStates(id, node, taskSucceeded)
	if v := waitForView(t, "the end", views, hasJobState(pb.JobState_JOB_STATE_SUCCEEDED)); len(v.Progress) != 1 || v.Progress[0].Step != 8 {
		t.Errorf("the finished job has the progress %v, want the last report, step 8", v.Progress)
	}
	if v, open := <-views; open {
		t.Errorf("WatchJob() sent %v after the final view, want the stream to end", v)
	}
	if err := <-end; err != nil {
		t.Error(err)
	}
}

func TestWatchJobSendsOnlyUpdatesAfterGivenIndex(t *testing.T) {
	r := newFakeCluster(t)
	api := pb.NewClusterServiceClient(r.dialAs(r.startServer("s-000000000001"), roleUser, "jane"))
	const node = "n-000000000001"
	r.registerNode(node, "a", "127.0.0.1:1", 0)
	id := r.submitJob("x", 1)
	r.placeJob(id, node)
	seen, err := api.GetJob(testContext(t), &pb.GetJobRequest{JobId: id})
	if err != nil {
		t.Fatal(err)
	}
	stream, err := api.WatchJob(testContext(t), &pb.WatchJobRequest{JobId: id, AfterIndex: seen.Index})
	if err != nil {
		t.Fatal(err)
	}
	r.reportAllTaskStates(id, node, taskRunning)
	v, err := stream.Recv()
	if err != nil || v.Index <= seen.Index || v.Tasks[0].State != taskRunning {
		t.Errorf("WatchJob() sent %v, %v; want a running task at an index after %d", v, err, seen.Index)
	}
	r.reportAllTaskStates(id, node, taskSucceeded)
	for err == nil {
		if v, err = stream.Recv(); err == nil {
			seen = v
		}
	}
	if !errors.Is(err, io.EOF) || seen.Job.State != pb.JobState_JOB_STATE_SUCCEEDED {
		t.Errorf("WatchJob() ended with %v in state %v, want EOF in state SUCCEEDED", err, seen.Job.State)
	}
	again, err := api.WatchJob(testContext(t), &pb.WatchJobRequest{JobId: id, AfterIndex: seen.Index})
	if err == nil {
		_, err = again.Recv()
	}
	if !errors.Is(err, io.EOF) {
		t.Errorf("WatchJob() from after the job's end returned %v, want EOF", err)
	}
	missing, err := api.WatchJob(testContext(t), &pb.WatchJobRequest{JobId: "nope"})
	if err == nil {
		_, err = missing.Recv()
	}
	checkErrorKind(t, "a missing job", err, kindNotFound)
}

// TestSlowWatcherSkipsToLatestJobState blocks a watcher while a job changes 100 times. The missed views
// must not be queued for the watcher.
func TestSlowWatcherSkipsToLatestJobState(t *testing.T) {
	r := newFakeCluster(t)
	server := r.startServer("s-000000000001")
	s := &clusterService{b: server, log: r.log}
	id := r.submitJob("x", 1)
	release, shown := make(chan struct{}), make(chan struct{}, 1)
	var got []string
	w := &jobWatcher{s: s, id: id, send: func(v *pb.JobView) error {
		got = append(got, v.WaitingReason)
		if len(got) == 1 {
			shown <- struct{}{}
			<-release
		}
		if v.WaitingReason == "reason 100" {
			return fault.New(kindLimit, "enough")
		}
		return nil
	}}
	done := make(chan error, 1)
	go func() { done <- w.run(server.serverAuthContext(testContext(t)), r.f.State()) }()
	<-shown
	for i := range 101 {
		r.setReasonAndProgress(fmt.Sprintf("reason %d", i))
		r.mustApply(&pb.Command{Op: &pb.Command_SubmitJob{SubmitJob: &pb.SubmitJob{RequestId: fmt.Sprint(i), Spec: simpleSpec(fmt.Sprintf("y%d", i), 1)}}})
	}
	close(release)
	checkErrorKind(t, "the watch", <-done, kindLimit)
	if !slices.Equal(got, []string{"", "reason 100"}) {
		t.Errorf("the slow watcher received the reasons %q, want only the first and the latest, \"reason 100\"", got)
	}
}

package api

import (
	"fmt"
	"math"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	pb "llmos/proto/llmos/v1"
	"llmos/server/archive"
)

// attachArchive attaches a job archive to the fake cluster.
func (r *fakeCluster) attachArchive() {
	r.t.Helper()
	a, err := archive.Open(filepath.Join(r.t.TempDir(), "archive.db"), archive.DefaultRetention, func(damage error) { r.t.Error(damage) })
	if err != nil {
		r.t.Fatal(err)
	}
	r.t.Cleanup(func() { a.Close() })
	r.archive = a
	r.f.SetArchiver(a.AddFinishedJobs)
}

func (r *fakeCluster) collectFinishedJobs() {
	r.t.Helper()
	r.mustApply(&pb.Command{Op: &pb.Command_Collect{Collect: &pb.Collect{JobsFinishedBeforeMs: math.MaxInt64}}})
}

func (r *fakeCluster) submitAndStopJob(name string) string {
	r.t.Helper()
	id := r.submitJob(name, 1)
	r.mustApply(&pb.Command{Op: &pb.Command_StopJob{StopJob: &pb.StopJob{JobId: id, Reason: "enough"}}})
	return id
}

// TestJobRPCsReturnSameResultsAfterArchiving queries a job before and after it moves from the
// replicated state to the archive.
func TestJobRPCsReturnSameResultsAfterArchiving(t *testing.T) {
	r := newFakeCluster(t)
	r.attachArchive()
	api := pb.NewClusterServiceClient(r.dialAs(r.startServer("s-000000000001"), roleUser, "jane"))
	ctx := testContext(t)
	r.registerNode(testNode, "a", "127.0.0.1:1", 0)
	id := r.submitJob("mine", 1)
	r.placeJob(id, testNode)
	r.reportTaskState(id, testNode, 0, taskRunning, 0)
	r.mustApply(&pb.Command{Op: &pb.Command_StopJob{StopJob: &pb.StopJob{JobId: id, Reason: "enough"}}})
	r.reportTaskState(id, testNode, 0, taskStopped, 143)
	callJobRPCs := func() (out []string) {
		t.Helper()
		why, err := api.ExplainJob(ctx, &pb.ExplainJobRequest{JobId: "mine"})
		if err != nil {
			t.Fatal(err)
		}
		view, err := api.GetJob(ctx, &pb.GetJobRequest{JobId: id})
		if err != nil {
			t.Fatal(err)
		}
		if _, err := api.StopJob(ctx, &pb.StopJobRequest{JobId: id}); err != nil {
			t.Fatal(err)
		}
		watch, err := api.WatchJob(ctx, &pb.WatchJobRequest{JobId: id})
		if err != nil {
			t.Fatal(err)
		}
		last, err := watch.Recv()
		if err != nil {
			t.Fatal(err)
		}
		return []string{why.Reason, strings.Join(why.Details, "; "), fmt.Sprint(len(why.Events)), view.Job.String(), view.Attempt.String(),
			fmt.Sprint(view.Tasks), fmt.Sprint(len(last.Events)), last.Job.Reason}
	}
	before := callJobRPCs()
	r.collectFinishedJobs()
	if r.f.State().Job(id) != nil {
		t.Fatalf("job %s is still in the state after archiving, want it removed", id)
	}
	if after := callJobRPCs(); !slices.Equal(before, after) {
		t.Errorf("the job RPCs returned %q after archiving, want the same results as before: %q", after, before)
	}
}

// TestListJobsMergesLiveAndArchivedJobs pages in both directions through a list in which every
// second job is archived.
func TestListJobsMergesLiveAndArchivedJobs(t *testing.T) {
	r := newFakeCluster(t)
	r.attachArchive()
	api := pb.NewClusterServiceClient(r.dialAs(r.startServer("s-000000000001"), roleUser, "jane"))
	var all []string
	for i := range 11 {
		if i%2 == 0 {
			all = append(all, r.submitAndStopJob(fmt.Sprintf("old%d", i)))
			r.collectFinishedJobs()
		} else {
			all = append(all, r.submitJob(fmt.Sprintf("new%d", i), 1))
		}
		if i%4 == 1 {
			array := simpleSpec(fmt.Sprintf("sweep%d", i), 1)
			array.Array = &pb.ArraySpec{Count: 4}
			r.mustApply(&pb.Command{Op: &pb.Command_SubmitJob{SubmitJob: &pb.SubmitJob{Spec: array}}})
			all = append(all, array.Name+"-1")
		}
	}
	each := func() (each []string) { // The result includes the members of array jobs.
		for _, id := range all {
			each = append(each, id)
			for n := range 4 {
				if strings.HasPrefix(id, "sweep") {
					each = append(each, fmt.Sprintf("%s_%d", id, n))
				}
			}
		}
		return each
	}()
	list := func(req *pb.ListJobsRequest) (ids []string, more bool) {
		t.Helper()
		page, err := api.ListJobs(testContext(t), req)
		if err != nil {
			t.Fatal(err)
		}
		for _, v := range page.Jobs {
			ids = append(ids, v.Job.Id)
		}
		return ids, page.More
	}
	for _, gathered := range []bool{false, true} {
		var up, down []string
		for more := true; more; {
			var ids []string
			req := &pb.ListJobsRequest{All: true, Limit: 3, Gathered: gathered}
			if len(up) > 0 {
				req.After = up[len(up)-1]
			}
			ids, more = list(req)
			up = append(up, ids...)
		}
		for more := true; more; {
			var ids []string
			req := &pb.ListJobsRequest{All: true, Newest: true, Limit: 3, Gathered: gathered}
			if len(down) > 0 {
				req.Before = down[0]
			}
			ids, more = list(req)
			down = append(ids, down...)
		}
		want := each
		if gathered {
			want = all
		}
		if !slices.Equal(up, want) || !slices.Equal(down, want) {
			t.Errorf("ListJobs(Gathered: %v) returned\nascending  %v\ndescending %v\nwant       %v", gathered, up, down, want)
		}
	}
	if living, _ := list(&pb.ListJobsRequest{Gathered: true}); len(living) != 8 {
		t.Errorf("ListJobs() returned the unfinished jobs %v, want 8", living)
	}
}

package api

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"testing"

	"llmos/proto/fault"
	"llmos/proto/limits"
	pb "llmos/proto/llmos/v1"
)

const (
	kindInvalid    = pb.ErrorKind_ERROR_KIND_INVALID
	kindNotFound   = pb.ErrorKind_ERROR_KIND_NOT_FOUND
	kindLimit      = pb.ErrorKind_ERROR_KIND_LIMIT
	kindNoCapacity = pb.ErrorKind_ERROR_KIND_NO_CAPACITY
)

// TestSubmitRejectsJobThatCanNeverRun submits invalid and infeasible jobs, and checks that each
// error names the offending field.
func TestSubmitRejectsJobThatCanNeverRun(t *testing.T) {
	r := newFakeCluster(t)
	api := pb.NewClusterServiceClient(r.dialAs(r.startServer("s-000000000001"), roleUser, "jane"))
	specWithGPUs := func(name string, gpus int32) *pb.JobSpec {
		s := simpleSpec(name, 1)
		s.Roles[0].Resources.Gpus = gpus
		return s
	}
	if _, err := api.SubmitJob(testContext(t), &pb.SubmitJobRequest{Spec: specWithGPUs("early", 16)}); err != nil {
		t.Errorf("SubmitJob() in a cluster without nodes returned %v, want success", err)
	}
	r.registerNode("n-000000000001", "a", "127.0.0.1:1", 8)
	r.registerNode("n-000000000002", "b", "127.0.0.1:2", 8)
	r.registerNode("n-000000000003", "c", "127.0.0.1:3", 8)
	long := simpleSpec("long", 1)
	long.Roles[0].Env = map[string]string{"A": strings.Repeat("x", limits.SpecBytes)}
	both := simpleSpec("both", 1)
	both.Roles[0].Resources = &pb.Resources{CpuMilli: 9000, MemoryBytes: 1 << 20}
	model := specWithGPUs("model", 1)
	model.Roles[0].Resources.GpuModel = "B200"
	for _, c := range []struct {
		name  string
		req   *pb.SubmitJobRequest
		kind  pb.ErrorKind
		words string
	}{
		{"16 GPUs", &pb.SubmitJobRequest{Spec: specWithGPUs("x", 16)}, kindNoCapacity, "the task needs 16 GPUs, but the largest node has 8 (24 in the whole cluster)"},
		{"9 CPUs", &pb.SubmitJobRequest{Spec: both}, kindNoCapacity, "the task needs 9 CPUs, but the largest node has 8 CPUs (24 CPUs in the whole cluster)"},
		{"a model that is not there", &pb.SubmitJobRequest{Spec: model}, kindNoCapacity, "no node has that model"},
		{"no job", &pb.SubmitJobRequest{}, kindInvalid, "spec"},
		{"no roles", &pb.SubmitJobRequest{Spec: &pb.JobSpec{Name: "x"}}, kindInvalid, "role"},
		{"a long spec", &pb.SubmitJobRequest{Spec: long}, kindLimit, "the limit is 786432"},
		{"many tasks", &pb.SubmitJobRequest{Spec: simpleSpec("x", limits.Tasks+1)}, kindInvalid, "the job has 4097 tasks; the limit is 4096"},
		{"a long key", &pb.SubmitJobRequest{Spec: simpleSpec("x", 1), RequestId: strings.Repeat("k", 200)}, kindLimit, "request_id"},
	} {
		c.req.RequestId += "k"
		_, err := api.SubmitJob(testContext(t), c.req)
		checkErrorKind(t, c.name, err, c.kind)
		if err != nil && !strings.Contains(fault.From(err).Error(), c.words) {
			t.Errorf("%s: SubmitJob() returned the error %q, want it to contain %q", c.name, fault.From(err).Error(), c.words)
		}
	}
	_, err := api.SubmitJob(testContext(t), &pb.SubmitJobRequest{Spec: specWithGPUs("x", 16)})
	checkErrorKind(t, "16 GPUs without a request ID", err, kindNoCapacity)
	if n := len(slices.Collect(r.f.State().Jobs())); n != 1 {
		t.Errorf("the state has %d jobs, want only the 1 accepted job", n)
	}
}

func TestSubmitGeneratesMissingRequestID(t *testing.T) {
	r := newFakeCluster(t)
	api := pb.NewClusterServiceClient(r.dialAs(r.startServer("s-000000000001"), roleUser, "jane"))
	resp, err := api.SubmitJob(testContext(t), &pb.SubmitJobRequest{Spec: simpleSpec("x", 1)})
	if err != nil {
		t.Fatal(err)
	}
	if key := r.f.State().Job(resp.JobId).RequestId; !strings.HasPrefix(key, "made-") {
		t.Errorf("the generated request ID is %q, want the prefix made-", key)
	}
}

func TestJobListPaginationStaysCorrectWhileJobsFinish(t *testing.T) {
	r := newFakeCluster(t)
	api := pb.NewClusterServiceClient(r.dialAs(r.startServer("s-000000000001"), roleUser, "jane"))
	var want []string
	for i := range 7 {
		want = append(want, r.submitJob(fmt.Sprintf("job%d", i), 1))
	}
	stop := func(id string) {
		if _, err := api.StopJob(testContext(t), &pb.StopJobRequest{JobId: id}); err != nil {
			t.Fatal(err)
		}
	}
	var got []string
	after := ""
	for {
		page, err := api.ListJobs(testContext(t), &pb.ListJobsRequest{Limit: 2, After: after})
		if err != nil {
			t.Fatal(err)
		}
		for _, v := range page.Jobs {
			got = append(got, v.Job.Id)
			if len(v.Events) > 0 {
				t.Errorf("ListJobs() returned the events %v for job %s, want none", v.Events, v.Job.Id)
			}
		}
		if !page.More {
			break
		}
		after = got[len(got)-1]
		stop(after) // The next page starts after a job that is no longer listed.
	}
	if !slices.Equal(got, want) {
		t.Errorf("the pages of ListJobs() contain %q, want %q", got, want)
	}
	all, err := api.ListJobs(testContext(t), &pb.ListJobsRequest{All: true, Stale: true})
	if err != nil || len(all.Jobs) != 7 || all.More {
		t.Errorf("ListJobs(All) returned %d jobs, More = %v, error %v; want 7 jobs on one page", len(all.GetJobs()), all.GetMore(), err)
	}
	_, err = api.ListJobs(testContext(t), &pb.ListJobsRequest{Limit: -1})
	checkErrorKind(t, "a negative limit", err, kindInvalid)
	_, err = api.ListJobs(testContext(t), &pb.ListJobsRequest{After: "gone-1"})
	checkErrorKind(t, "an unknown page cursor", err, kindNotFound)
}

// TestStopJobAcceptsNameOrIDAndIsIdempotent stops a job by name and then again by ID. Stopping a
// job that does not exist must fail.
func TestStopJobAcceptsNameOrIDAndIsIdempotent(t *testing.T) {
	r := newFakeCluster(t)
	api := pb.NewClusterServiceClient(r.dialAs(r.startServer("s-000000000001"), roleUser, "jane"))
	id := r.submitJob("x", 1)
	for _, name := range []string{"x", id} {
		resp, err := api.StopJob(testContext(t), &pb.StopJobRequest{JobId: name, Reason: "enough"})
		if err != nil || resp.JobId != id {
			t.Errorf("StopJob(%s) = %v, %v; want the job ID %s", name, resp, err, id)
		}
	}
	_, err := api.StopJob(testContext(t), &pb.StopJobRequest{JobId: "y"})
	checkErrorKind(t, "a missing job", err, kindNotFound)
	_, err = api.StopJob(testContext(t), &pb.StopJobRequest{})
	checkErrorKind(t, "a request without a job", err, kindInvalid)
	_, err = api.GetJob(testContext(t), &pb.GetJobRequest{JobId: strings.Repeat("x", 300)})
	checkErrorKind(t, "a very long name", err, kindLimit)
}

func TestExplainDescribesEachJobState(t *testing.T) {
	r := newFakeCluster(t)
	api := pb.NewClusterServiceClient(r.dialAs(r.startServer("s-000000000001"), roleUser, "jane"))
	const node = "n-000000000001"
	r.registerNode(node, "a", "127.0.0.1:1", 0)
	id := r.submitJob("x", 2)
	explain := func(stage string, s pb.JobState, reason string, detail string) {
		t.Helper()
		x, err := api.ExplainJob(testContext(t), &pb.ExplainJobRequest{JobId: "x"})
		if err != nil {
			t.Fatal(err)
		}
		if x.JobId != id || x.State != s || !strings.Contains(x.Reason, reason) || len(x.Events) == 0 {
			t.Errorf("%s: ExplainJob() = %v, want state %v, the reason %q and events", stage, x, s, reason)
		}
		if detail != "" && !strings.Contains(strings.Join(x.Details, "\n"), detail) {
			t.Errorf("%s: ExplainJob() returned the details %q, want them to contain %q", stage, x.Details, detail)
		}
	}
	explain("at once", pb.JobState_JOB_STATE_PENDING, "has not evaluated the job", "")
	r.setReasonAndProgress("all CPUs are taken")
	explain("waiting", pb.JobState_JOB_STATE_PENDING, "all CPUs are taken", "")
	r.placeJob(id, node)
	explain("placed", pb.JobState_JOB_STATE_RUNNING, "", "")
	r.setReasonAndProgress("", &pb.Progress{Rank: 1, Warning: "waiting for registry r.example, which is unreachable"})
	explain("not yet ready", pb.JobState_JOB_STATE_RUNNING, "; rank 1: waiting for registry r.example, which is unreachable", "")
	r.setReasonAndProgress("all CPUs are taken")
	r.reportTaskState(id, node, 0, taskRunning, 0)
	r.reportTaskState(id, node, 0, taskFailed, 3)
	r.reportTaskState(id, node, 1, taskStopped, 0)
	explain("again", pb.JobState_JOB_STATE_PENDING, "all CPUs", "attempt 1 ended: rank 0")
	if _, err := api.StopJob(testContext(t), &pb.StopJobRequest{JobId: "x"}); err != nil {
		t.Fatal(err)
	}
	explain("stopped", pb.JobState_JOB_STATE_CANCELLED, "", "attempt 1 ended")
}

func TestNodeListAndClusterStatusReportResourceCounts(t *testing.T) {
	r := newFakeCluster(t)
	api := pb.NewClusterServiceClient(r.dialAs(r.startServer("s-000000000001"), roleUser, "jane"))
	const node = "n-000000000001"
	r.registerNode(node, "a", "127.0.0.1:1", 2)
	r.registerNode("n-000000000002", "b", "127.0.0.1:2", 1)
	id := r.submitJob("x", 1)
	r.submitJob("y", 1)
	r.placeJob(id, node)
	nodes, err := api.ListNodes(testContext(t), &pb.ListNodesRequest{})
	if err != nil || len(nodes.Nodes) != 2 || nodes.Nodes[0].Tasks+nodes.Nodes[1].Tasks != 1 || nodes.Nodes[0].Account == nil {
		t.Errorf("ListNodes() = %v, %v; want 2 nodes with resource accounts and 1 task in total", nodes, err)
	}
	s, err := api.GetStatus(testContext(t), &pb.GetStatusRequest{})
	if err != nil {
		t.Fatal(err)
	}
	got := fmt.Sprintf("%s %d/%d nodes %d/%d devices %d pending %d running fault %q", s.Name, s.NodesReady, s.NodesTotal,
		s.DevicesFree, s.DevicesTotal, s.JobsPending, s.JobsRunning, s.InvariantFault)
	if want := `test 2/2 nodes 3/3 devices 1 pending 1 running fault ""`; got != want {
		t.Errorf("GetStatus() summary = %s, want %s", got, want)
	}
	if hash := r.f.State().Hash(); string(s.StateHash) != string(hash[:]) || s.StateIndex != r.f.State().Index() {
		t.Errorf("GetStatus() returned state hash %x at index %d, want %x at %d", s.StateHash, s.StateIndex, hash, r.f.State().Index())
	}
	_, err = api.RemoveNode(testContext(t), &pb.RemoveNodeRequest{NodeId: "b"})
	checkErrorKind(t, "a node that is connected", err, pb.ErrorKind_ERROR_KIND_CONFLICT)
	r.mustApply(&pb.Command{Op: &pb.Command_SetNodeState{SetNodeState: &pb.SetNodeState{NodeId: "n-000000000002", State: pb.NodeState_NODE_STATE_SILENT}}})
	if _, err := api.RemoveNode(testContext(t), &pb.RemoveNodeRequest{NodeId: "b"}); err != nil {
		t.Error(err)
	}
	_, err = api.RemoveNode(testContext(t), &pb.RemoveNodeRequest{NodeId: "b"})
	checkErrorKind(t, "a removed node", err, kindNotFound)
	if _, err = api.RemoveNode(testContext(t), &pb.RemoveNodeRequest{NodeId: node}); err == nil {
		t.Error("RemoveNode() succeeded for a node with a running task, want an error")
	}
}

// TestSubmitJobsValidatesBatchAndKeepsOrder checks that jobs are stored in request order, so that a
// job can depend on an earlier one. If any job is invalid, no job is stored. A valid job can still
// be rejected individually because of state that an earlier job changed.
func TestSubmitJobsValidatesBatchAndKeepsOrder(t *testing.T) {
	r := newFakeCluster(t)
	api := pb.NewClusterServiceClient(r.dialAs(r.startServer("s-000000000001"), roleUser, "jane"))
	r.mustApply(&pb.Command{Op: &pb.Command_SetQueues{SetQueues: &pb.SetQueues{Queues: []*pb.Queue{{Name: "vision", Weight: 1}}}}})
	jobs := func(names ...string) (req *pb.SubmitJobsRequest) {
		for _, name := range names {
			req = cmp.Or(req, &pb.SubmitJobsRequest{})
			spec := simpleSpec(name, 1)
			if before, waits := strings.CutPrefix(name, "after-"); waits {
				spec.After = []*pb.Dependency{{Job: before}}
			}
			req.Jobs = append(req.Jobs, &pb.SubmitJobRequest{Spec: spec, RequestId: name})
		}
		return req
	}
	for _, c := range []struct {
		req  *pb.SubmitJobsRequest
		want string // the ID or error of each job, or the error of the whole request
	}{
		{jobs("a", "after-a", "b"), "a-1 after-a-1 b-1"},
		{jobs("a", "c"), "a-1 c-1"}, // Job a was already submitted.
		{jobs("d", ""), "jobs[1].name: "},
		{jobs("e", "after-nobody", "f"), `e-1 (after[0].job: there is no job "nobody" to wait for) f-1`},
		{jobs(), "jobs: the request contains 0 jobs"},
		{jobs(slices.Repeat([]string{"x"}, maxJobsPerSubmit+1)...), "jobs: the request contains 257 jobs"},
	} {
		resp, err := api.SubmitJobs(testContext(t), c.req)
		var got []string
		for _, one := range resp.GetJobs() {
			got = append(got, one.Job.GetJobId())
			if one.Refused != nil {
				got[len(got)-1] = fmt.Sprintf("(%s: %s)", one.Refused.Field, one.Refused.Message)
			}
		}
		if err != nil {
			got = []string{fault.From(err).Error()}
		}
		if words := strings.Join(got, " "); !strings.HasPrefix(words, c.want) {
			t.Errorf("SubmitJobs() results = %q, want the prefix %q", words, c.want)
		}
	}
	if r.f.State().RequestRecord("d") != nil {
		t.Error("SubmitJobs() submitted job d of an invalid batch, want no job submitted")
	}
}

package api

import (
	"context"
	"strings"
	"testing"

	"google.golang.org/grpc/metadata"
	"google.golang.org/protobuf/proto"

	"llmos/proto/compat"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
)

// startJobWithPermissions starts a job for user in queue vision on node n-1 and returns its ID. may
// lists the API permissions of the job's tasks.
func (r *fakeCluster) startJobWithPermissions(name, user string, may ...string) string {
	r.t.Helper()
	spec := simpleSpec(name, 2)
	spec.Queue, spec.May, spec.Retries = "vision", may, 3
	for _, listed := range r.f.State().Queue("vision").RunAs {
		spec.Roles[0].User = listed
	}
	res := r.applyCommands(&pb.Command{Op: &pb.Command_SubmitJob{SubmitJob: &pb.SubmitJob{RequestId: "run-" + name, Spec: spec, User: user}}})
	if res[0].Fault != nil {
		r.t.Fatalf("submitting job %s failed: %v", name, res[0].Fault)
	}
	r.placeJob(res[0].JobId, "n-1")
	return res[0].JobId
}

func firstTaskOfAttempt(job string, epoch uint64) *pb.Attempted {
	return &pb.Attempted{TaskId: taskID(job, epoch, 0), Epoch: epoch}
}

// TestCallsOnBehalfOfTaskAreLimitedToTaskPermissions makes agents call the API on behalf of tasks, and checks
// the full message of each rejection.
func TestCallsOnBehalfOfTaskAreLimitedToTaskPermissions(t *testing.T) {
	r := newFakeCluster(t)
	server := r.startServer("s-000000000001")
	r.createQueuesUsersAndJobs()
	r.registerNode("n-2", "gpu-2", "127.0.0.1:2", 0)
	r.mustApply(&pb.Command{Op: &pb.Command_SetQueues{SetQueues: &pb.SetQueues{Queues: []*pb.Queue{{Name: "vision", Weight: 1, RunAs: []string{"nobody"}}}}}})
	here, there := pb.NewTaskServiceClient(r.dialAs(server, roleAgent, "n-1")), pb.NewTaskServiceClient(r.dialAs(server, roleAgent, "n-2"))
	line, plain := r.startJobWithPermissions("line", "member", "submit"), r.startJobWithPermissions("plain", "member")
	const file = "name: step\ncommand: [\"true\"]\n"
	submit := func(c pb.TaskServiceClient, of *pb.Attempted, key, file string) (*pb.SubmitForTaskResponse, error) {
		return c.SubmitForTask(testContext(t), &pb.SubmitForTaskRequest{Task: of, RequestId: key, File: []byte(file)})
	}
	first, err := submit(here, firstTaskOfAttempt(line, 1), "one", file)
	if err != nil {
		t.Fatal(err)
	}
	if job := r.f.State().Job(first.JobId); job.User != "member" || job.Spec.Queue != "vision" || job.Spec.Roles[0].User != "nobody" {
		t.Errorf("job %s has owner %s, queue %s and account %q; want member, vision and nobody",
			job.Id, job.User, job.Spec.Queue, job.Spec.Roles[0].User)
	}
	if again, err := submit(here, firstTaskOfAttempt(line, 1), "one", file); err != nil || again.JobId != first.JobId || !again.RepeatedRequest {
		t.Errorf("the task's repeated submission returned %v, %v; want the existing job %s", again, err, first.JobId)
	}
	refused := func(action, want string, err error) {
		t.Helper()
		if got := fault.From(err); got == nil || got.Error() != want {
			t.Errorf("%s returned the error\n%v, want\n%s", action, got, want)
		}
	}
	checkSubmitError := func(action string, c pb.TaskServiceClient, of *pb.Attempted, file, want string) {
		t.Helper()
		_, err := submit(c, of, "", file)
		refused(action, want, err)
	}
	checkSubmitError("another node", there, firstTaskOfAttempt(line, 1), file, "task line-1.e1.r0 is not assigned to node n-2, which sent the request")
	checkSubmitError("a task that is not there", here, firstTaskOfAttempt(line, 7), file, `there is no task "line-1.e7.r0"`)
	checkSubmitError("without the right", here, firstTaskOfAttempt(plain, 1), file,
		"the tasks of plain-1 are not allowed to submit jobs (hint: add may: [submit] to the job file, or pass --may submit to llmos run)")
	checkSubmitError("another queue", here, firstTaskOfAttempt(line, 1), file+"queue: language\n",
		"queue: the tasks of line-1 can submit jobs only to their own queue vision, not to language (hint: omit the queue field)")
	checkSubmitError("the right handed on", here, firstTaskOfAttempt(line, 1), file+"may: [submit]\n",
		"may: a job that is submitted by a task cannot have permission to submit jobs (hint: omit the may field, and submit all jobs from this task)")
	checkSubmitError("another user", here, firstTaskOfAttempt(line, 1), file+"user: root\n",
		`roles[0].user: a job that is submitted by a task must run as the same user as the task, not as "root" (hint: omit the user field)`)
	checkSubmitError("a fault in the file", here, firstTaskOfAttempt(line, 1), file+"retries: many\n", "line 3: retries: must be an integer, not a string")
	checkSubmitError("a relative folder", here, firstTaskOfAttempt(line, 1), file+"workdir: data\n", `line 3: workdir: cannot resolve the relative workdir "data", because the job file was not read from a directory (hint: use an absolute path)`)

	get := func(of *pb.Attempted, job string) (*pb.GetForTaskResponse, error) {
		return here.GetForTask(testContext(t), &pb.GetForTaskRequest{Task: of, JobId: job})
	}
	if step, err := get(firstTaskOfAttempt(line, 1), first.JobId); err != nil || step.State != pb.JobState_JOB_STATE_PENDING {
		t.Errorf("the task's job lookup returned %v, %v; want its pending child job", step, err)
	}
	sweep, err := submit(here, firstTaskOfAttempt(line, 1), "", "name: sweep\ncommand: [\"true\"]\narray: 2\n")
	if err != nil {
		t.Fatal(err)
	}
	if copied, err := get(firstTaskOfAttempt(line, 1), sweep.JobId+"_1"); err != nil || copied.JobId != sweep.JobId+"_1" {
		t.Errorf("the task's job lookup returned %v, %v; want job 1 of the array that the task submitted", copied, err)
	}
	own, err := get(firstTaskOfAttempt(plain, 1), "")
	want := []*pb.TaskPeer{{Rank: 0, Role: "worker", Host: "127.0.0.1"}, {Rank: 1, Role: "worker", Index: 1, Host: "127.0.0.1"}}
	if err != nil || own.JobId != plain || len(own.Peers) != 2 || !proto.Equal(own.Peers[0], want[0]) || !proto.Equal(own.Peers[1], want[1]) {
		t.Errorf("the task's lookup of its own job returned %v, %v; want %s with the peers %v", own, err, plain, want)
	}
	for _, foreign := range []string{"vision-of-member-1", plain, "language-of-somebody-1", "nothing"} {
		_, err := get(firstTaskOfAttempt(line, 1), foreign)
		refused(foreign, `job line-1 did not submit a job with ID "`+foreign+`" (hint: a task can access only the jobs that its own job submitted; use the job ID that the submission returned)`, err)
	}

	r.reportTaskState(line, "n-1", 0, pb.TaskState_TASK_STATE_FAILED, 1)
	checkSubmitError("an attempt that has ended", here, firstTaskOfAttempt(line, 1), file, "task line-1.e1.r0 has finished")
	r.reportTaskState(line, "n-1", 1, pb.TaskState_TASK_STATE_STOPPED, 0)
	r.placeJob(line, "n-1")
	checkSubmitError("an older epoch", here, firstTaskOfAttempt(line, 1), file, "attempt 1 of job line-1 has ended; the latest attempt is 2")
	if again, err := submit(here, firstTaskOfAttempt(line, 2), "one", file); err != nil || again.JobId != first.JobId {
		t.Errorf("the next attempt's submission returned %v, %v; want the existing job %s", again, err, first.JobId)
	}
}

func TestTaskHasCurrentPermissionsOfJobOwner(t *testing.T) {
	r := newFakeCluster(t)
	server := r.startServer("s-000000000001")
	r.mustApply(&pb.Command{Op: &pb.Command_SetQueues{SetQueues: &pb.SetQueues{Queues: []*pb.Queue{{Name: "vision", Weight: 1}}}}})
	r.registerNode("n-1", "gpu-1", "127.0.0.1:1", 0)
	jobs := map[string]string{}
	for _, owner := range []string{"member", "viewer", "revoked", "expired", "stranger"} {
		jobs[owner] = r.startJobWithPermissions("of-"+owner, owner, "submit") // access is still open
	}
	r.createQueuesUsersAndJobs()
	c := pb.NewTaskServiceClient(r.dialAs(server, roleAgent, "n-1"))
	for _, owner := range []struct{ name, refusal string }{
		{"member", ""},
		{"viewer", "viewer is not allowed to submit jobs"},
		{"revoked", "the access of the owner revoked was revoked"},
		{"expired", ""}, // The certificate has expired, but the user still exists.
		{"stranger", `the owner "stranger" is not a registered user`},
	} {
		job := jobs[owner.name]
		_, err := c.SubmitForTask(testContext(t), &pb.SubmitForTaskRequest{Task: firstTaskOfAttempt(job, 1), File: []byte("command: [\"true\"]")})
		if denied := fault.Kind(err) == pb.ErrorKind_ERROR_KIND_DENIED; denied != (owner.refusal != "") || denied && !strings.Contains(err.Error(), owner.refusal) {
			t.Errorf("submitting from a task of %s returned %v, want the denial %q", owner.name, err, owner.refusal)
		}
	}
	job := r.startJobWithPermissions("stopped", "member", "submit")
	r.mustApply(&pb.Command{Op: &pb.Command_StopJob{StopJob: &pb.StopJob{JobId: job}}})
	_, err := c.SubmitForTask(testContext(t), &pb.SubmitForTaskRequest{Task: firstTaskOfAttempt(job, 1), File: []byte("command: [\"true\"]")})
	if got, want := fault.From(err), "job stopped-1 is stopping and can no longer submit jobs"; got == nil || got.Error() != want {
		t.Errorf("submitting from a stopping job returned %v, want %q", got, want)
	}
}

// TestTaskCallsClusterAPIAsJobOwner checks that a task can call user RPCs through its agent and any
// server, with the identity of the job's owner. No other member can impersonate the task.
func TestTaskCallsClusterAPIAsJobOwner(t *testing.T) {
	r := newFakeCluster(t)
	leader, other := r.startServer("s-000000000001"), r.startServer("s-000000000002")
	r.createQueuesUsersAndJobs()
	r.registerNode("n-2", "gpu-2", "127.0.0.1:2", 0)
	line, plain := r.startJobWithPermissions("line", "member", "submit"), r.startJobWithPermissions("plain", "member")
	as := func(task string) context.Context {
		return metadata.AppendToOutgoingContext(testContext(t), compat.TaskMetadataKey, task)
	}
	own := taskID(line, 1, 0)
	for _, server := range []*fakeBackend{leader, other} {
		here := pb.NewClusterServiceClient(r.dialAs(server, roleAgent, "n-1"))
		submitted, err := here.SubmitJob(as(own), &pb.SubmitJobRequest{RequestId: server.id, Spec: simpleSpec("step", 1)})
		if err != nil {
			t.Fatalf("SubmitJob() from a task through server %s failed: %v", server.id, err)
		}
		if job := r.f.State().Job(submitted.JobId); job.User != "member" || job.Spec.Queue != "vision" || !strings.HasPrefix(job.RequestId, "task/"+line+"/") {
			t.Errorf("job %s has owner %s, queue %s and request ID %s; want member, vision and the prefix task/%s/",
				job.Id, job.User, job.Spec.Queue, job.RequestId, line)
		}
		if _, err := here.StopJob(as(own), &pb.StopJobRequest{JobId: submitted.JobId}); err != nil {
			t.Errorf("StopJob() from a task for its child job returned %v, want success", err)
		}
	}
	here := pb.NewClusterServiceClient(r.dialAs(leader, roleAgent, "n-1"))
	_, byAgent := here.ListJobs(testContext(t), &pb.ListJobsRequest{})
	_, keys := here.ListAccessKeys(as(own), &pb.ListAccessKeysRequest{})
	_, without := here.ListJobs(as(taskID(plain, 1, 0)), &pb.ListJobsRequest{})
	_, elsewhere := pb.NewClusterServiceClient(r.dialAs(leader, roleAgent, "n-2")).ListJobs(as(own), &pb.ListJobsRequest{})
	_, foreign := here.StopJob(as(own), &pb.StopJobRequest{JobId: plain})
	if list, err := here.ListJobs(as(own), &pb.ListJobsRequest{All: true}); err != nil || len(list.Jobs) != 3 { // The task sees its own job and the jobs that it submitted.
		t.Errorf("ListJobs() from a task returned %d jobs, %v; want 3", len(list.GetJobs()), err)
	}
	if kind := fault.Kind(foreign); kind != pb.ErrorKind_ERROR_KIND_NOT_FOUND {
		t.Errorf("a task's request for another job of its owner returned %v, want a not-found error", foreign)
	}
	_, person := pb.NewClusterServiceClient(r.dialAs(leader, roleUser, "u-viewer")).StopJob(as(own), &pb.StopJobRequest{JobId: line})
	for entry, err := range map[string]error{
		"agent n-1 is not allowed to call": byAgent, "a task is not allowed to call": keys, "the tasks of plain-1 are not allowed to submit jobs": without,
		"is not assigned to node n-2": elsewhere, "viewer is not allowed to stop": person,
	} {
		if got := fault.From(err); got == nil || got.Fault.Kind != pb.ErrorKind_ERROR_KIND_DENIED || !strings.Contains(got.Fault.Message, entry) {
			t.Errorf("the task's call returned %v, want a permission error that contains %q", err, entry)
		}
	}
}

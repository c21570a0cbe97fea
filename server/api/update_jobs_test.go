package api

import (
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	pb "llmos/proto/llmos/v1"
)

// TestUpdateJobsIsAtomicAndSupportsDryRun checks that an update changes all of the given jobs or
// none. A dry run returns the same result without changing any job.
func TestUpdateJobsIsAtomicAndSupportsDryRun(t *testing.T) {
	r := newFakeCluster(t)
	server := r.startServer("s-000000000001")
	r.createQueuesUsersAndJobs()
	withoutPriorityLimit := &pb.SetSchedulerConfig{Config: &pb.SchedulerConfig{MultiTeamOff: true}, ChangesMultiTeam: true}
	r.mustApply(&pb.Command{Op: &pb.Command_SetSchedulerConfig{SetSchedulerConfig: withoutPriorityLimit}})
	for _, job := range []struct{ name, user string }{{"first", "member"}, {"second", "member"}, {"other", "member-of-all"}} {
		spec := simpleSpec(job.name, 1)
		spec.Queue = "vision"
		r.mustApply(&pb.Command{Op: &pb.Command_SubmitJob{SubmitJob: &pb.SubmitJob{RequestId: job.name, Spec: spec, User: job.user}}})
	}
	owner, operator := pb.NewClusterServiceClient(r.dialAs(server, roleUser, "u-member")), pb.NewClusterServiceClient(r.dialAs(server, roleUser, "u-operator"))
	high := func(names ...string) *pb.UpdateJobsRequest {
		return &pb.UpdateJobsRequest{JobIds: names, Change: &pb.JobChange{Priority: proto.Int32(80)}}
	}
	priorities := func() (out []int32) {
		for _, id := range []string{"first-1", "second-1", "other-1"} {
			out = append(out, r.f.State().Job(id).Spec.Priority)
		}
		return out
	}
	checkPriorities := func(action string, first, second, other int32) {
		t.Helper()
		if got := priorities(); got[0] != first || got[1] != second || got[2] != other {
			t.Errorf("%s: the job priorities are %v, want [%d %d %d]", action, got, first, second, other)
		}
	}
	archived := priorities()[0]

	_, err := owner.UpdateJobs(testContext(t), high("first", "other"))
	checkErrorKind(t, "an update of another user's job", err, pb.ErrorKind_ERROR_KIND_DENIED)
	_, err = owner.UpdateJobs(testContext(t), high("first", "nobody"))
	checkErrorKind(t, "an update of a missing job", err, pb.ErrorKind_ERROR_KIND_NOT_FOUND)
	checkPriorities("refused", archived, archived, archived)

	dryRun := high("first", "second")
	dryRun.DryRun = true
	entry, err := owner.UpdateJobs(testContext(t), dryRun)
	if err != nil || len(entry.Jobs) != 2 || entry.Jobs[0].Job.Spec.Priority != 80 || !strings.Contains(entry.Effects[0], "first-1 is pending in queue vision with priority 80: planned first for member") {
		t.Fatalf("UpdateJobs() dry run = %v, %v; want 2 jobs with priority 80 and the effect on first-1", entry, err)
	}
	checkPriorities("a dry run", archived, archived, archived)

	done, err := owner.UpdateJobs(testContext(t), high("second", "first", "first"))
	if err != nil || len(done.Jobs) != 2 || done.Jobs[0].Job.Id != "second-1" || done.Effects[1] != entry.Effects[0] {
		t.Fatalf("UpdateJobs() = %v, %v; want 2 jobs, second-1 first, with the effects of the dry run", done, err)
	}
	checkPriorities("changed", 80, 80, archived)
	if _, err := operator.UpdateJobs(testContext(t), high("other")); err != nil {
		t.Errorf("UpdateJobs() as the queue's operator returned %v, want success", err)
	}

	move := &pb.UpdateJobsRequest{JobIds: []string{"first"}, Change: &pb.JobChange{Queue: proto.String("language")}}
	_, err = owner.UpdateJobs(testContext(t), move)
	checkErrorKind(t, "a move to a queue without submit permission", err, pb.ErrorKind_ERROR_KIND_DENIED)
	move.JobIds = []string{"other"}
	if _, err := pb.NewClusterServiceClient(r.dialAs(server, roleUser, "u-member-of-all")).UpdateJobs(testContext(t), move); err != nil || r.f.State().Job("other-1").Spec.Queue != "language" {
		t.Errorf("UpdateJobs() as the owner returned %v, want the job moved to queue language", err)
	}
	_, err = owner.UpdateJobs(testContext(t), &pb.UpdateJobsRequest{Change: &pb.JobChange{First: true}})
	checkErrorKind(t, "an update without changes", err, pb.ErrorKind_ERROR_KIND_INVALID)
}

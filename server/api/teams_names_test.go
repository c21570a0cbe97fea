package api

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	pb "llmos/proto/llmos/v1"
)

func TestDependencyNameResolvesToUsersOwnJobFirst(t *testing.T) {
	c := newTeamCluster(t)
	c.setRole("ralf", viewerRole, "blue")
	own := c.mustSubmit("rita", teamJobSpec("prepare", "red"))
	other := c.mustSubmit("bea", teamJobSpec("prepare", "blue"))
	onlyBlue := c.mustSubmit("bea", teamJobSpec("export", "blue"))
	for i, test := range []struct{ user, after, want string }{
		{"rita", "prepare", own.Id}, {"ralf", "prepare", own.Id}, {"admin", "prepare", own.Id},
		{"ralf", other.Id, other.Id}, {"ralf", "export", onlyBlue.Id},
		{"rita", other.Id, ""}, {"rita", "export", ""},
	} {
		spec := teamJobSpec(fmt.Sprint("train", i), "red")
		spec.After = []*pb.Dependency{{Job: test.after}}
		_, planErr := c.clusterClient(test.user).PlanJob(c.ctx, &pb.PlanJobRequest{Spec: spec})
		job, err := c.submitAs(test.user, spec)
		if test.want == "" {
			c.wantError(err, notFound, "there is no job")
			c.wantError(planErr, notFound, "there is no job")
		} else if err != nil || planErr != nil || job.Spec.After[0].Job != test.want {
			t.Errorf("case %+v: the job depends on %v (submit error %v, dry run error %v), want %s",
				test, job.GetBlockedBy(), err, planErr, test.want)
		}
	}
	resume := teamJobSpec("resume", "red")
	resume.Resume = &pb.ResumeSpec{Job: "prepare"}
	_, err := c.submitAs("rita", resume)
	c.wantError(err, notFound, "job "+own.Id+" has no usable checkpoint")
}

func TestIdempotencyKeysAreScopedPerUser(t *testing.T) {
	c := newTeamCluster(t)
	for i, key := range []string{"nightly", "task/driver-1/0123", "user/0123"} {
		ids := map[string]string{}
		for _, repeated := range []bool{false, true} {
			for _, who := range [][2]string{{"bea", "blue"}, {"rita", "red"}} {
				resp, err := c.clusterClient(who[0]).SubmitJob(c.ctx, &pb.SubmitJobRequest{RequestId: key, Spec: teamJobSpec(fmt.Sprint(who[1], i), who[1])})
				if err != nil || resp.RepeatedRequest != repeated || repeated && resp.JobId != ids[who[0]] {
					t.Fatalf("SubmitJob(key %s) as %s = %v, %v; want RepeatedRequest = %v, and the same job if repeated",
						key, who[0], resp, err, repeated)
				}
				ids[who[0]] = resp.JobId
			}
		}
	}
	for job := range c.f.State().UnfinishedJobs() {
		if strings.HasPrefix(job.RequestId, "task/") {
			t.Errorf("job %s has the idempotency key %s, want no user's key to have the prefix task/", job.Id, job.RequestId)
		}
	}
}

func TestOlderServiceKeepsModelNameWhenTwoServicesUseIt(t *testing.T) {
	c := newTeamCluster(t)
	conflicts := func(job *pb.Job) (names []string) {
		for _, k := range c.f.State().Job(job.Id).Serving.Conflicts {
			names = append(names, k.Name+" of "+k.Queue)
		}
		return names
	}
	checkConflicts := func(job *pb.Job, names ...string) {
		t.Helper()
		if got := conflicts(job); !slices.Equal(got, names) {
			t.Errorf("service %s has the model name conflicts %q, want %q", job.Id, got, names)
		}
	}
	older := c.mustSubmit("rita", teamServiceSpec("old", "red", "other"))
	blue := c.mustSubmit("bea", teamServiceSpec("chat", "blue", "assistant"))
	resp, err := c.clusterClient("rita").SubmitJob(c.ctx, &pb.SubmitJobRequest{Spec: teamServiceSpec("old", "red", "other", "assistant"), Update: true})
	if err != nil || len(resp.Warnings) != 1 || !strings.Contains(resp.Warnings[0], "model name assistant") {
		t.Errorf("updating the service returned %v, %v; want 1 warning about the model name assistant", resp, err)
	}
	checkConflicts(older, "assistant of blue")
	checkConflicts(blue)

	c.mustSucceed(c.clusterClient("bea").StopJob(c.ctx, &pb.StopJobRequest{JobId: blue.Id}))
	checkConflicts(c.mustSubmit("rita", teamServiceSpec("old", "red", "assistant")), "assistant of blue")
	checkConflicts(c.mustSubmit("bea", teamServiceSpec("chat", "blue", "assistant")))
	checkConflicts(c.mustSubmit("rita", teamServiceSpec("chat", "red", "unrelated")), "chat of blue")
	checkConflicts(c.mustSubmit("rita", teamServiceSpec("old", "red", "other")))
	checkConflicts(c.mustSubmit("nina", teamServiceSpec("moved", "red", "assistant"))) // User nina is a member of both queues.
}

func TestServiceRollbackDoesNotTakeModelNameFromOtherService(t *testing.T) {
	c := newTeamCluster(t)
	red := c.mustSubmit("rita", teamServiceSpec("old", "red", "assistant"))
	changed := teamServiceSpec("old", "red", "other")
	changed.Roles[0].Env = map[string]string{"A": "1"}
	c.mustSubmit("rita", changed)
	c.mustSubmit("bea", teamServiceSpec("chat", "blue", "assistant"))
	c.mustApply(&pb.Command{Op: &pb.Command_ChangeReplicas{ChangeReplicas: &pb.ChangeReplicas{JobId: red.Id, Revision: 2, Replicas: -1, Back: true}}})
	if got := c.f.State().Job(red.Id).Serving.Conflicts; len(got) != 1 || got[0].Queue != "blue" {
		t.Errorf("the model name conflicts after the rollback are %v, want 1 with queue blue", got)
	}
}

func TestResponsesHideOtherTeamsJobs(t *testing.T) {
	c := newTeamCluster(t)
	secret := c.mustSubmit("bea", teamJobSpec("merger", "blue"))
	c.mustSubmit("bea", teamJobSpec("gpu", "blue")) // The ID of this job is also the name of a node.
	c.mustSubmit("ralf", teamJobSpec("mate", "red"))
	victim := c.mustSubmit("rita", teamJobSpec("big", "red"))
	c.startJob(victim)
	c.mustApply(&pb.Command{Op: &pb.Command_ApplyPlan{ApplyPlan: &pb.ApplyPlan{Evictions: []*pb.Eviction{{JobId: victim.Id, Epoch: 1, Kind: pb.EvictionKind_EVICTION_KIND_PRIORITY, ForJob: secret.Id}}}}})
	c.mustSubmit("rita", teamJobSpec("next", "red"))
	c.setReasonAndProgress("merger-1, merger-1_3.e1.r0 and mate-1 use gpu-1")
	c.plan = func(*pb.JobSpec) *pb.PlanJobResponse {
		return &pb.PlanJobResponse{StartsNow: true, Evicts: []string{secret.Id}}
	}
	for user, seesBlue := range map[string]bool{"rita": false, "nina": true} {
		api := c.clusterClient(user)
		watch, err := api.WatchJob(c.ctx, &pb.WatchJobRequest{JobId: "big"})
		c.mustSucceed(nil, err)
		for name, call := range map[string]func() (proto.Message, error){
			"why": func() (proto.Message, error) { return api.ExplainJob(c.ctx, &pb.ExplainJobRequest{JobId: "next"}) },
			"get": func() (proto.Message, error) { return api.GetJob(c.ctx, &pb.GetJobRequest{JobId: "big"}) },
			"ps":  func() (proto.Message, error) { return api.ListJobs(c.ctx, &pb.ListJobsRequest{}) },
			"plan": func() (proto.Message, error) {
				return api.PlanJob(c.ctx, &pb.PlanJobRequest{Spec: teamJobSpec("new", "red")})
			},
			"watch": func() (proto.Message, error) { return watch.Recv() },
		} {
			if resp, err := call(); err != nil || strings.Contains(fmt.Sprint(resp), "merger") != seesBlue {
				t.Errorf("%s as %s = %v, %v; want the job merger to be visible: %v", name, user, resp, err, seesBlue)
			}
		}
	}
	why, err := c.clusterClient("vera").ExplainJob(c.ctx, &pb.ExplainJobRequest{JobId: "next"})
	if want := "(hidden job), (hidden job) and mate-1 use gpu-1"; err != nil || why.Reason != want {
		t.Errorf("ExplainJob() returned the reason %q, %v; want %q", why.GetReason(), err, want)
	}
	if cause := c.f.State().Attempt(victim.Id, 1).Cause; !strings.Contains(cause, secret.Id) {
		t.Errorf("the stored cause is %q after a redacted response, want it to still name %s", cause, secret.Id)
	}
}

func TestReferencesToOtherTeamsJobsAreHidden(t *testing.T) {
	c := newTeamCluster(t)
	c.pushArtifact("bea", "shared", "")
	secret := c.mustSubmit("bea", withOutput(teamJobSpec("merger", "blue"), "shared"))
	c.startJob(secret)
	c.mustSucceed(nil, c.publishOutput(secret, "shared"))
	waiting := teamJobSpec("waiting", "red")
	waiting.After = []*pb.Dependency{{Job: secret.Id}}
	c.mustSubmit("nina", waiting)

	rita := c.clusterClient("rita")
	job, jobErr := rita.GetJob(c.ctx, &pb.GetJobRequest{JobId: "waiting"})
	artifact, err := rita.ListArtifacts(c.ctx, &pb.ListArtifactsRequest{Name: "shared"})
	if text := fmt.Sprint(job, artifact); jobErr != nil || err != nil || strings.Contains(text, "merger") {
		t.Errorf("the job and artifact responses are %s (errors %v, %v), want no mention of the hidden job merger", text, jobErr, err)
	}
	// The error must not reveal whether a guessed job ID exists.
	waiting.Name = "guess"
	resp, err := rita.SubmitJobs(c.ctx, &pb.SubmitJobsRequest{Jobs: []*pb.SubmitJobRequest{{Spec: waiting}}})
	if err != nil || resp.Jobs[0].Refused.GetMessage() != `there is no job "merger-1" to wait for` {
		t.Errorf("SubmitJobs() with a hidden dependency = %v, %v; want an error that there is no job merger-1", resp, err)
	}
}

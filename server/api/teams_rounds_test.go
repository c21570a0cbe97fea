package api

import (
	"crypto/sha256"
	"testing"

	"google.golang.org/grpc/metadata"
	"google.golang.org/protobuf/proto"

	"llmos/proto/compat"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
)

// roundsCluster runs rita's array train-1 in queue red. Site 0 is on n-1, and site 1 is on n-2. Site 0 has
// stored the first snapshot, and has reserved openPart.
type roundsCluster struct {
	*teamCluster
	run *pb.SiteRun
}

const (
	openPart   = 1
	storedPart = 2
)

var (
	siteTask     = firstTaskOfAttempt("train-1_0", 1)
	roundsDigest = sha256.Sum256([]byte("weights"))
)

func joinChange(session string) *pb.SiteChange {
	settings := &pb.SiteSettings{Parts: 1, StepsPerRound: 30, OuterRate: 1, LayoutSha256: roundsDigest[:]}
	join := &pb.JoinRound{Session: session, Round: 1, Settings: settings, WeightsSha256: roundsDigest[:]}
	return &pb.SiteChange{Change: &pb.SiteChange_Join{Join: join}}
}

func addPartChange(version uint64) *pb.SiteChange {
	part := &pb.AddRoundPart{Session: "first", Version: version, ManifestSha256: roundsDigest[:], SizeBytes: 1}
	return &pb.SiteChange{Change: &pb.SiteChange_AddPart{AddPart: part}}
}

func sitesSpec(name, queue string) *pb.JobSpec {
	spec := teamJobSpec(name, queue)
	spec.Array = &pb.ArraySpec{Count: 2}
	spec.Retries = 1
	return spec
}

func newRoundsCluster(t *testing.T) *roundsCluster {
	c := &roundsCluster{teamCluster: newTeamCluster(t)}
	c.registerNode("n-2", "gpu-2", "127.0.0.1:2", 0)
	c.mustSubmit("rita", sitesSpec("train", "red"))
	c.placeJob("train-1_0", "n-1")
	c.placeJob("train-1_1", "n-2")
	for _, change := range []*pb.SiteChange{joinChange("first"), addPartChange(storedPart), addPartChange(storedPart + 1)} {
		c.mustSucceed(c.agent("n-1").ChangeRounds(c.ctx, &pb.ChangeRoundsRequest{Task: siteTask, Change: change}))
	}
	c.mustApply(&pb.Command{Op: &pb.Command_AdvanceRun{AdvanceRun: &pb.AdvanceRun{JobId: "train-1", KeepSnapshot: storedPart}}})
	c.run = c.f.State().SiteRun("train-1")
	return c
}

func (c *roundsCluster) agent(node string) pb.TaskServiceClient {
	return pb.NewTaskServiceClient(c.dialAs(c.backend, roleAgent, node))
}

func (c *roundsCluster) wantUnchangedRun() {
	c.t.Helper()
	st := c.f.State()
	if got := st.SiteRun("train-1"); !proto.Equal(got, c.run) {
		c.t.Errorf("the run has changed to %v, want %v", got, c.run)
	}
	parts := 0
	for v := range st.ArtifactVersions(c.run.Artifact) {
		parts++
		if len(v.NodeIds) != 1 || v.Pin != nil {
			c.t.Errorf("a part has changed to %v, want one holder and no pin", v)
		}
	}
	if parts != 2 {
		c.t.Errorf("the run has %d parts, want the 2 parts of its snapshot", parts)
	}
}

// wantAllCallsRejected makes every kind of call for a task.
func (c *roundsCluster) wantAllCallsRejected(caller string, api pb.TaskServiceClient, task *pb.Attempted, want pb.ErrorKind) {
	c.t.Helper()
	errs := map[string]error{}
	_, errs["read"] = api.GetRounds(c.ctx, &pb.GetRoundsRequest{Task: task})
	_, errs["fetch"] = api.GetRounds(c.ctx, &pb.GetRoundsRequest{Task: task, Part: storedPart})
	_, errs["upload"] = api.ChangeRounds(c.ctx, &pb.ChangeRoundsRequest{Task: task, Change: addPartChange(openPart)})
	_, errs["join"] = api.ChangeRounds(c.ctx, &pb.ChangeRoundsRequest{Task: task, Change: joinChange("second")})
	for call, err := range errs {
		checkErrorKind(c.t, "the "+call+" by "+caller, err, want)
	}
	c.wantUnchangedRun()
}

func TestSiteReadsRoundsButChangesOnlyItself(t *testing.T) {
	c := newRoundsCluster(t)
	api, task := c.agent("n-2"), firstTaskOfAttempt("train-1_1", 1)
	resp, err := api.GetRounds(c.ctx, &pb.GetRoundsRequest{Task: task, AwaitRound: 1})
	if err != nil || resp.Site != 1 || !proto.Equal(resp.Run, c.run) {
		t.Errorf("GetRounds() = %v, %v; want site 1 and the array's run", resp, err)
	}
	resp, err = api.GetRounds(c.ctx, &pb.GetRoundsRequest{Task: task, Part: storedPart})
	if err != nil || resp.Part.GetVersion() != storedPart {
		t.Errorf("GetRounds() for a part = %v, %v; want part %d", resp, err, storedPart)
	}
	c.mustSucceed(api.ChangeRounds(c.ctx, &pb.ChangeRoundsRequest{Task: task, Change: joinChange("first")}))
	_, err = api.ChangeRounds(c.ctx, &pb.ChangeRoundsRequest{Task: task, Change: addPartChange(openPart)})
	c.wantError(err, pb.ErrorKind_ERROR_KIND_OUTDATED, "site 1 has no open upload with part 1")
}

func TestOnlyTasksNodeMayCallForRounds(t *testing.T) {
	c := newRoundsCluster(t)
	c.wantAllCallsRejected("another node", c.agent("n-2"), siteTask, denied)
	c.wantAllCallsRejected("a node without a task", c.agent("n-1"), nil, notFound)
	for _, user := range teamUsers {
		c.wantAllCallsRejected(user.name, pb.NewTaskServiceClient(c.dialAsUser(user.name)), siteTask, denied)
	}

	// The agent forwards the gRPC calls of a task with the task's ID.
	other := c.mustSubmit("bea", jobWithSubmitPermission("other", "blue"))
	c.placeJob(other.Id, "n-1")
	c.ctx = metadata.AppendToOutgoingContext(c.ctx, compat.TaskMetadataKey, taskID(other.Id, 1, 0))
	c.wantAllCallsRejected("another task of the node", c.agent("n-1"), siteTask, denied)
}

func TestEndedAttemptHasNoAccessToRounds(t *testing.T) {
	const stale = pb.ErrorKind_ERROR_KIND_STALE_EPOCH
	c := newRoundsCluster(t)
	api := c.agent("n-1")
	c.reportTaskState("train-1_0", "n-1", 0, taskFailed, 1)
	c.wantAllCallsRejected("a failed task", api, siteTask, stale)
	c.placeJob("train-1_0", "n-1")
	c.wantAllCallsRejected("an earlier attempt", api, siteTask, stale)
	c.wantAllCallsRejected("an earlier attempt with the new epoch", api, &pb.Attempted{TaskId: siteTask.TaskId, Epoch: 2}, stale)

	_, err := api.ChangeRounds(c.ctx, &pb.ChangeRoundsRequest{Task: firstTaskOfAttempt("train-1_0", 2), Change: addPartChange(openPart)})
	c.wantError(err, pb.ErrorKind_ERROR_KIND_OUTDATED, "site 0 has no open upload with part 1")
	c.wantUnchangedRun()
}

func TestTaskOfAnotherJobGetsItsOwnRounds(t *testing.T) {
	for _, test := range []struct{ user, queue string }{{"rita", "red"}, {"bea", "blue"}} {
		c := newRoundsCluster(t)
		array := c.mustSubmit(test.user, sitesSpec("other", test.queue))
		job := array.Id + "_0"
		c.placeJob(job, "n-1")
		api, task := c.agent("n-1"), firstTaskOfAttempt(job, 1)

		if resp, err := api.GetRounds(c.ctx, &pb.GetRoundsRequest{Task: task}); err != nil || resp.Run != nil {
			t.Errorf("GetRounds() for %s's job = %v, %v; want no run", test.user, resp, err)
		}
		_, err := api.GetRounds(c.ctx, &pb.GetRoundsRequest{Task: task, Part: storedPart})
		c.wantError(err, pb.ErrorKind_ERROR_KIND_OUTDATED, "the run has no part 2")
		for _, part := range []uint64{openPart, storedPart} {
			_, err = api.ChangeRounds(c.ctx, &pb.ChangeRoundsRequest{Task: task, Change: addPartChange(part)})
			c.wantError(err, pb.ErrorKind_ERROR_KIND_OUTDATED, "site 0 has no open upload")
		}
		resp, err := api.ChangeRounds(c.ctx, &pb.ChangeRoundsRequest{Task: task, Change: joinChange("second")})
		if err != nil || resp.Run.JobId != array.Id || resp.Run.Artifact == c.run.Artifact {
			t.Errorf("the join of %s's job returned %v, %v; want a new run", test.user, resp, err)
		}
		c.wantUnchangedRun()
	}
}

func TestRoundsAreNotAnArtifactForAnyUser(t *testing.T) {
	c := newRoundsCluster(t)
	name := c.run.Artifact
	ref := &pb.ArtifactRef{Name: name, Version: storedPart}
	for _, test := range []struct{ user, queue string }{{"bea", "blue"}, {"oscar", "blue"}, {"rita", "red"}, {"admin", "red"}} {
		api := c.clusterClient(test.user)
		if list, err := api.ListArtifacts(c.ctx, &pb.ListArtifactsRequest{Internal: true}); err != nil || len(list.Artifacts) > 0 {
			t.Errorf("ListArtifacts() by %s = %v, %v; want no artifacts", test.user, list, err)
		}
		reader := withInput(teamJobSpec("reader", test.queue), name)
		pin := &pb.ChangeArtifact{Artifact: ref, AsQueue: test.queue, Pin: &pb.ArtifactPin{Reason: "keep"}}
		errs := map[string]error{}
		errs["read"] = firstError(api.ReadContent(c.ctx, &pb.ReadContentRequest{Artifact: ref, AsQueue: test.queue, Manifest: true}))
		_, errs["listing"] = api.ListArtifacts(c.ctx, &pb.ListArtifactsRequest{Name: name, AsQueue: test.queue})
		_, errs["input"] = c.submitAs(test.user, reader)
		_, errs["pin"] = api.ChangeArtifact(c.ctx, &pb.ChangeArtifactRequest{Change: pin})
		_, errs["removal"] = api.RemoveArtifact(c.ctx, &pb.RemoveArtifactRequest{Artifact: ref, AsQueue: test.queue})
		for call, err := range errs {
			if !isNotFoundFor(err, name) {
				t.Errorf("the %s by %s returned %v, want a missing artifact", call, test.user, err)
			}
		}
		if _, err := c.submitAs(test.user, withOutput(teamJobSpec("writer", test.queue), name)); err == nil {
			t.Errorf("%s has submitted a job whose output is the run's artifact, want an error", test.user)
		}
		version := &pb.ArtifactVersion{Artifact: name, ManifestSha256: roundsDigest[:], ContentName: "x", SizeBytes: 1, Files: 1}
		push := &pb.PublishArtifact{NodeId: "n-1", User: test.user, AsQueue: test.queue, Version: version}
		results := c.applyCommands(&pb.Command{Op: &pb.Command_PublishArtifact{PublishArtifact: push}})
		c.wantError(fault.Of(results[0].Fault), conflict, "is reserved for the rounds of a job")
	}
	c.wantUnchangedRun()
}

func TestDigestOfRoundPartGrantsNoAccess(t *testing.T) {
	c := newRoundsCluster(t)
	for _, user := range []string{"bea", "oscar", "rita"} {
		ctx, err := c.authorizedContext(user, pb.ClusterService_PublishArtifact_FullMethodName)
		c.mustSucceed(nil, err)
		if got := describeUploader(ctx, c.f.State(), "n-1", roundsDigest[:]); got.ReadsAll || len(got.Readable) > 0 {
			t.Errorf("the node learns %v about %s, want no readable content", got, user)
		}
	}
}

func TestOnlyOwnTeamSeesOrContinuesRounds(t *testing.T) {
	c := newRoundsCluster(t)
	continueAs := func(user, queue string) (*pb.Job, error) {
		spec := sitesSpec("next-of-"+user, queue)
		spec.Resume = &pb.ResumeSpec{Job: "train-1"}
		return c.submitAs(user, spec)
	}
	for _, user := range []string{"bea", "oscar"} {
		for _, job := range []string{"train-1", "train-1_0"} {
			_, err := c.clusterClient(user).GetJob(c.ctx, &pb.GetJobRequest{JobId: job})
			c.wantError(err, notFound, job)
			_, err = c.clusterClient(user).ExplainJob(c.ctx, &pb.ExplainJobRequest{JobId: job})
			c.wantError(err, notFound, job)
		}
		_, err := continueAs(user, "blue")
		c.wantError(err, notFound, "train-1")
	}

	view, err := c.clusterClient("vera").GetJob(c.ctx, &pb.GetJobRequest{JobId: "train-1"})
	if err != nil || view.SiteRun.GetJobId() != "train-1" {
		t.Errorf("GetJob() by the team's viewer has the run %v (error %v), want the array's run", view.GetSiteRun(), err)
	}
	c.setRole("vera", memberRole, "blue")
	_, err = continueAs("vera", "blue")
	c.wantError(err, denied, "red")

	next, err := continueAs("ralf", "red")
	c.mustSucceed(nil, err)
	if run := c.f.State().SiteRun(next.Id); len(run.GetSnapshots()) != 1 {
		t.Errorf("the array of a team member has the run %v, want the snapshot of train-1", run)
	}
	c.wantUnchangedRun()
}

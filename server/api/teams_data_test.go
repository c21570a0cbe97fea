package api

import (
	"crypto/sha256"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/stored"
)

func withOutput(spec *pb.JobSpec, artifact string) *pb.JobSpec {
	spec.Roles[0].Outputs = []*pb.OutputSpec{{Path: "out", Artifact: artifact}}
	return spec
}

func withInput(spec *pb.JobSpec, artifact string) *pb.JobSpec {
	spec.Roles[0].Inputs = []*pb.InputSpec{{Path: "in", Artifact: &pb.ArtifactRef{Name: artifact}}}
	return spec
}

// publishOutput reports an output of a running job, as the job's agent would.
func (t *teamCluster) publishOutput(job *pb.Job, artifact string) error {
	digest := sha256.Sum256([]byte(job.Id))
	return fault.Of(t.applyCommands(&pb.Command{Op: &pb.Command_PublishArtifact{PublishArtifact: &pb.PublishArtifact{NodeId: "n-1",
		Version: &pb.ArtifactVersion{Artifact: artifact, JobId: job.Id, Epoch: 1, ManifestSha256: digest[:], ContentName: "out", SizeBytes: 1, Files: 1}}}})[0].Fault)
}

func TestJobOutputRequiresArtifactPushPermission(t *testing.T) {
	c := newTeamCluster(t)
	c.pushArtifact("nina", "base", "")
	_, err := c.submitAs("rita", withOutput(teamJobSpec("replace", "red"), "base"))
	c.wantError(err, denied, "member in the whole cluster")

	early := c.mustSubmit("rita", withOutput(teamJobSpec("early", "red"), "later"))
	c.startJob(early)
	c.pushArtifact("nina", "later", "")
	c.wantError(c.publishOutput(early, "later"), denied, "member in the whole cluster")

	c.pushArtifact("ralf", "team", "red")
	c.pushArtifact("rita", "shared-by-rita", "")
	for _, test := range [][2]string{{"rita", "team"}, {"rita", "shared-by-rita"}, {"nina", "base"}} {
		job := c.mustSubmit(test[0], withOutput(teamJobSpec("to-"+test[1], "red"), test[1]))
		c.startJob(job)
		c.mustSucceed(nil, c.publishOutput(job, test[1]))
	}
}

func TestArtifactOwnerLosesAccessWhenRoleIsRemoved(t *testing.T) {
	c := newTeamCluster(t)
	c.pushArtifact("bea", "corpus", "blue")
	c.setRole("bea", memberRole, "red")
	nightly := withInput(teamJobSpec("nightly", "red"), "corpus")
	nightly.Cron = &pb.CronSpec{Schedule: "0 0 * * *"}
	cron := c.mustSubmit("bea", nightly)
	c.setRole("bea", 0, "blue")

	bea := c.clusterClient("bea")
	if list, err := bea.ListArtifacts(c.ctx, &pb.ListArtifactsRequest{}); err != nil || len(list.Artifacts) != 0 {
		t.Errorf("ListArtifacts() as the former owner = %v, %v; want no artifacts", list, err)
	}
	_, err := c.submitAs("bea", withInput(teamJobSpec("read", "red"), "corpus"))
	c.wantError(err, notFound, "corpus")
	_, err = bea.RemoveArtifact(c.ctx, &pb.RemoveArtifactRequest{Artifact: &pb.ArtifactRef{Name: "corpus"}})
	c.wantError(err, notFound, "corpus")
	c.wantError(readArtifact(c, bea, "corpus"), notFound, "corpus")
	c.mustApply(&pb.Command{Op: &pb.Command_FireCron{FireCron: &pb.FireCron{JobId: cron.Id, DueMs: c.backend.Now().UnixMilli()}}})
	if runs := c.f.State().Job(cron.Id).Copies; runs != 0 {
		t.Errorf("the cron job started %d runs with the former team's input, want 0", runs)
	}
}

func readArtifact(c *teamCluster, api pb.ClusterServiceClient, name string) error {
	stream, err := api.ReadContent(c.ctx, &pb.ReadContentRequest{Artifact: &pb.ArtifactRef{Name: name}, Manifest: true})
	if err == nil {
		_, err = stream.Recv()
	}
	return fault.Crossed(err, false)
}

func TestViewerCanListButNotPullArtifacts(t *testing.T) {
	c := newTeamCluster(t)
	c.pushArtifact("rita", "corpus", "red")
	c.setRole("vera", memberRole, "blue")
	vera := c.clusterClient("vera")
	c.mustSucceed(vera.ListArtifacts(c.ctx, &pb.ListArtifactsRequest{Name: "corpus", AsQueue: "red"}))
	c.wantError(readArtifact(c, vera, "corpus"), denied, "red")
}

func TestArtifactCannotBePlacedInOtherTeamsQueue(t *testing.T) {
	c := newTeamCluster(t)
	c.pushArtifact("rita", "corpus", "red")
	rita := c.clusterClient("rita")
	_, err := rita.PublishArtifact(c.ctx, &pb.PublishArtifactRequest{Name: "planted", Queue: "blue", NodeId: "n-1"})
	c.wantError(err, denied, "member in queue blue")
	move := func(queue string) error {
		_, err := rita.ChangeArtifact(c.ctx, &pb.ChangeArtifactRequest{Change: &pb.ChangeArtifact{Artifact: &pb.ArtifactRef{Name: "corpus"}, Scope: &pb.ArtifactScope{Queue: queue}}})
		return err
	}
	c.wantError(move("blue"), denied, "member in queue blue")
	c.mustSucceed(nil, move(""))
}

func TestJobCanPublishOutputsAfterOwnershipTransfer(t *testing.T) {
	c := newTeamCluster(t)
	c.pushArtifact("rita", "model", "")
	spec := withOutput(teamJobSpec("train", "red"), "model")
	spec.Roles[0].Outputs = append(spec.Roles[0].Outputs, &pb.OutputSpec{Path: "more", Artifact: "base"})
	job := c.mustSubmit("rita", spec)
	c.startJob(job)
	c.pushArtifact("nina", "base", "")
	c.mustSucceed(c.accessClient("rita").GiveJob(c.ctx, &pb.GiveJobRequest{JobId: "train", Person: "nina"}))
	c.mustSucceed(nil, c.publishOutput(job, "model"))
	c.wantError(c.publishOutput(job, "base"), denied, "limited to the member role")
}

func TestNodeListNamesTasksOnlyToNodeOperators(t *testing.T) {
	c := newTeamCluster(t)
	node := proto.CloneOf(c.f.State().Node("n-1"))
	node.LocalData = &pb.LocalData{UnstoredTasks: 1, UnstoredTaskIds: []string{"merger-1.e1.r0"}}
	node.Strays = []*pb.Stray{{TaskId: "merger-2.e1.r0"}}
	c.mustApply(&pb.Command{Op: &pb.Command_RegisterNode{RegisterNode: &pb.RegisterNode{Node: node}}})
	for user, want := range map[string]int{"rita": 0, "nina": 2} {
		nodes, err := c.clusterClient(user).ListNodes(c.ctx, &pb.ListNodesRequest{})
		if got := strings.Count(nodes.String(), "merger"); err != nil || got != want {
			t.Errorf("ListNodes() as %s names %d tasks (error: %v), want %d", user, got, err, want)
		}
	}
}

func TestListingHasInternalArtifactsOnlyOnRequest(t *testing.T) {
	c := newTeamCluster(t)
	c.pushArtifact("rita", "red/code/data-01234567", "red")
	for name, kind := range map[string]pb.ArtifactKind{"code": stored.Code, "import": stored.Import, "private": stored.TaskCode} {
		digest := sha256.Sum256([]byte(name))
		publish := &pb.PublishArtifact{NodeId: "n-1", User: "rita", AsQueue: "red", Queue: "red", Purpose: &pb.ArtifactPurpose{Kind: kind}}
		publish.Version = &pb.ArtifactVersion{Artifact: name, ManifestSha256: digest[:], ContentName: "x", KeepMs: 1000}
		c.mustApply(&pb.Command{Op: &pb.Command_PublishArtifact{PublishArtifact: publish}})
	}
	for _, tc := range []struct {
		user     string
		internal bool
		want     string
	}{
		{"rita", false, "import red/code/data-01234567"},
		{"rita", true, "code import private red/code/data-01234567"},
		{"ralf", true, "code import red/code/data-01234567"},
		{"bea", true, ""},
	} {
		list, err := c.clusterClient(tc.user).ListArtifacts(c.ctx, &pb.ListArtifactsRequest{Internal: tc.internal})
		var names []string
		for _, view := range list.GetArtifacts() {
			names = append(names, view.Artifact.Name)
		}
		if got := strings.Join(names, " "); err != nil || got != tc.want {
			t.Errorf("ListArtifacts(internal: %t) as %s = %q, %v; want %q", tc.internal, tc.user, got, err, tc.want)
		}
	}
}

func TestClientCannotPublishTheKindsOfServers(t *testing.T) {
	c := newTeamCluster(t)
	for _, kind := range []pb.ArtifactKind{stored.Volume, stored.Rounds, stored.WrittenFiles, stored.Weights, stored.Environment, 99} {
		_, err := c.clusterClient("rita").PublishArtifact(c.ctx, &pb.PublishArtifactRequest{Name: "x", KeepMs: 1000, Kind: kind})
		c.wantError(err, pb.ErrorKind_ERROR_KIND_INVALID, "cannot publish a version of the kind")
	}
}

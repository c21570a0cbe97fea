package fsm

import (
	"fmt"
	"maps"
	"testing"

	"google.golang.org/protobuf/proto"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/subjobs"
)

func wantFault(t *testing.T, result *pb.Result, want string) {
	t.Helper()
	if got := fmt.Sprint(fault.Of(result.Fault)); got != want {
		t.Errorf("the command returned\n%s, want\n%s", got, want)
	}
}

// startPipeline starts the job sft-1, which writes the artifact tuned. It then submits the dependent
// job train-1, whose service and evaluation read that artifact.
func startPipeline(s *teamState) (sftTask string) {
	sft := redSpec("sft")
	sft.Roles[0].Outputs = []*pb.OutputSpec{{Path: "out", Artifact: "tuned"}}
	sftTask = s.start(sft)
	run := trainerWith(redSpec("eval"))
	run.After = []*pb.Dependency{{Job: "sft", Kind: pb.DependencyKind_DEPENDENCY_KIND_ANY}}
	run.Services = []*pb.JobSpec{asService(redSpec("rollout"))}
	run.Services[0].Service.Weights = &pb.WeightsSpec{Initial: "tuned", Update: pb.WeightsUpdate_WEIGHTS_UPDATE_ROLLING}
	for _, role := range subjobs.Roles(run)[1:] {
		role.Inputs = []*pb.InputSpec{{Artifact: &pb.ArtifactRef{Name: "tuned"}}}
	}
	s.must(submitAs("ann", run))
	return sftTask
}

func TestInnerJobsReadOutputOfOwnersDependency(t *testing.T) {
	for earlier := range 2 {
		s := newTeamState(t, StateVersion)
		if earlier > 0 {
			s.must(pushCommand("red", "tuned", 1))
		}
		task := startPipeline(s)
		output := pushCommand("red", "tuned", 2)
		output.GetPublishArtifact().Version.JobId = "sft-1"
		output.GetPublishArtifact().Version.Epoch = 1
		s.must(output)
		s.must(pushCommand("red", "tuned", 3))
		s.must(taskReport(task, "SUCCEEDED"))

		owner := s.State().Job("train-1")
		service := s.State().Job("train-rollout-1")
		for name, ref := range map[string]*pb.ArtifactRef{
			"owner's service":    owner.Spec.Services[0].Roles[0].Inputs[0].Artifact,
			"owner's evaluation": owner.Spec.EachCheckpoint.Roles[0].Inputs[0].Artifact,
			"service":            service.Spec.Roles[0].Inputs[0].Artifact,
			"replica":            s.State().Job("train-rollout-1_0").Spec.Roles[0].Inputs[0].Artifact,
			"initial weights":    service.Serving.Weights.Current.GetContent(),
		} {
			if ref.GetVersion() != uint64(earlier+1) {
				t.Errorf("the input of the %s is %v, want version %d", name, ref, earlier+1)
			}
		}
	}
}

func TestRunFailsIfInputOfServiceWasNotPublished(t *testing.T) {
	s := newTeamState(t, StateVersion)
	s.must(pushCommand("red", "tuned", 1))
	s.must(taskReport(startPipeline(s), "SUCCEEDED"))
	const want = `service "rollout": input tuned is missing: job sft-1 did not publish it, or its version was deleted`
	if got := s.State().Job("train-1").Reason; got != want {
		t.Errorf("the job's reason is %q, want %q", got, want)
	}
	if n := s.State().UnfinishedJobCount(); n != 0 {
		t.Errorf("%d jobs are unfinished, want 0", n)
	}
}

func TestRejectionNamesInnerJobAndRule(t *testing.T) {
	s := newTeamState(t, StateVersion)
	s.setQueue("red", "priority_max: 10")
	wantFault(t, s.apply(submitAs("ann", trainerWith(redSpec("score")))),
		`checkpoint.each.priority: evaluation "score": priority 50 exceeds the maximum priority of queue red (hint: use a priority of at most 10)`)
}

func TestEvaluationsInheritLabelsAndPriorityChanges(t *testing.T) {
	for _, c := range []struct {
		version                uint32
		priority, wantPriority int32
		wantLabels             map[string]string
	}{
		{8, 5, 5, map[string]string{"kind": "eval"}},
		{9, 5, 1, map[string]string{"kind": "eval", "team": "red"}},
		{9, 7, 7, map[string]string{"kind": "eval", "team": "red"}},
	} {
		s := newTeamState(t, c.version)
		trainer := trainerWith(redSpec("eval"))
		trainer.Labels = map[string]string{"kind": "train", "team": "red"}
		trainer.Placement = &pb.PlacementSpec{PreferWithin: "rack"}
		trainer.EachCheckpoint.Labels = map[string]string{"kind": "eval"}
		trainer.EachCheckpoint.Priority = c.priority
		task := s.start(trainer)
		s.must(saveStep(task, 1))
		s.must(textCommand(`change_job {job_id: "train-1", change {priority: 1}}`))
		s.must(saveStep(task, 2))
		for _, id := range []string{"train-eval-1", "train-eval-2"} {
			got := s.State().Job(id).GetSpec()
			if got.GetPriority() != c.wantPriority || !maps.Equal(got.Labels, c.wantLabels) || got.Placement != nil {
				t.Errorf("case %+v: %s has the spec %v", c, id, got)
			}
		}
	}
}

func TestUsersCannotTakeNameOfWeightsArtifact(t *testing.T) {
	s := newTeamState(t, StateVersion)
	s.start(trainerWith(nil))
	predicted := fmt.Sprintf("policy-1.weights-%d", s.State().Index()+2)
	s.must(pushCommand("green", predicted, 1))
	service := asService(redSpec("policy"))
	service.Service.Weights = &pb.WeightsSpec{Job: "train", Update: pb.WeightsUpdate_WEIGHTS_UPDATE_ROLLING}
	s.must(submitAs("ann", service))

	name := predicted + "-2"
	reserved := "the artifact name " + name + " is reserved for the weights of a service (hint: store the files under another name)"
	wantFault(t, s.apply(pushCommand("green", name, 1)), reserved)
	s.must(textCommand(`change_weights {job_id: "policy-1", offer {number: 1, content {job_id: "train-1", node_ids: "n-a", manifest_sha256: "%032d"}}}`, 0))
	if got := s.State().Job("policy-1").Serving.Weights.Current.GetContent().GetName(); got != name {
		t.Errorf("the service has the weights %q, want %q", got, name)
	}
	wantFault(t, s.apply(pushCommand("red", name, 2)), reserved)
	s.must(pushCommand("green", predicted, 2))
}

func TestHiddenWeightsArtifactLooksMissing(t *testing.T) {
	s := newTeamState(t, StateVersion)
	demoteToMember(s, nil)
	service := asService(redSpec("policy"))
	service.Service.Weights = &pb.WeightsSpec{Artifact: &pb.ArtifactRef{Name: "model"}, Update: pb.WeightsUpdate_WEIGHTS_UPDATE_ROLLING}
	const want = `service.weights.follow: there is no artifact "model" (hint: to list the artifacts, run: llmos data ls; to create one, run: llmos data push PATH NAME)`
	wantFault(t, s.apply(submitAs("ann", service)), want)
	s.must(pushCommand("green", "model", 1))
	wantFault(t, s.apply(submitAs("ann", service)), want)
}

func TestUpgradeKeepsInputsOfWaitingRun(t *testing.T) {
	s := newTeamState(t, 8)
	s.must(pushCommand("red", "judge", 1))
	gate := s.start(redSpec("gate"))
	run := redSpec("rl")
	run.After = []*pb.Dependency{{Job: "gate"}}
	run.Services = []*pb.JobSpec{asService(redSpec("reward"))}
	run.Services[0].Roles[0].Inputs = []*pb.InputSpec{{Artifact: &pb.ArtifactRef{Name: "judge"}}}
	s.must(submitAs("ann", run))
	s.must(pushCommand("red", "judge", 2))
	s.must(textCommand(`init_cluster {meta {cluster_id: "c-1", state_version: 9}}`))
	s.must(taskReport(gate, "SUCCEEDED"))
	for _, spec := range []*pb.JobSpec{s.State().Job("rl-1").Spec.Services[0], s.State().Job("rl-reward-1").Spec} {
		if ref := spec.Roles[0].Inputs[0].Artifact; ref.Version != 1 {
			t.Errorf("the service's input is %v, want version 1", ref)
		}
	}
}

func TestServiceCanFollowArtifactThatDependencyWillCreate(t *testing.T) {
	s := newTeamState(t, StateVersion)
	startPipeline(s)
	run := proto.CloneOf(s.State().Job("train-1").Spec)
	run.Name = "second"
	run.Services[0].Service.Weights.Artifact = &pb.ArtifactRef{Name: "tuned"}
	s.must(submitAs("ann", run))
	if current := s.State().Job("second-rollout-1").Serving.Weights.Current; current != nil {
		t.Errorf("the service has the weights %v, want none yet", current)
	}
}

package fsm

import (
	"crypto/sha256"
	"fmt"
	"slices"
	"testing"

	"pgregory.net/rapid"

	"llmos/fsm/state"
	"llmos/fsm/stateversion"
	pb "llmos/proto/llmos/v1"
)

// TestRandomRunCommandsPreserveInvariants runs the checks of TestRandomRaftLogsPreserveInvariantsAndReplayIdentically
// on a job with an evaluation and with a service whose weights follow the job.
func TestRandomRunCommandsPreserveInvariants(t *testing.T) {
	checkRandomLogs(t, drawRunCommand, "ready", "replica ended", "new weights", "rejected weights", "evaluates")
}

// TestRandomPipelineRunsPreserveInvariants adds a job that publishes the inputs of the run, and changes
// to the priority, the service key and the owner's access.
func TestRandomPipelineRunsPreserveInvariants(t *testing.T) {
	checkRandomLogs(t, drawPipelineCommand, "blocked", "unblocked", "ready", "evaluates", "rejected inner job", "revoked key")
}

func drawPipelineCommand(t *rapid.T, s *state.State) *pb.Command {
	producer := s.Job("sft-1")
	task := s.Task(state.TaskID("sft-1", 1, 0))
	switch {
	case s.Cluster() == nil:
		return textCommand(`init_cluster {meta {cluster_id: "c-1", state_version: %d}}`, StateVersion)
	case producer == nil:
		spec := redSpec("sft")
		spec.Queue = ""
		spec.Roles[0].Outputs = []*pb.OutputSpec{{Path: "out", Artifact: "base"}}
		return submitAs("u-ann", spec)
	case state.IsTaskLive(task.GetState()) && drawWithProbability(t, 60):
		if s.ArtifactVersion("base", s.Artifact("base").GetNewest()).GetJobId() == producer.Id {
			return textCommand(`report_tasks {node_id: %q, reports {task_id: %q, epoch: 1, state: TASK_STATE_SUCCEEDED}}`, task.NodeId, task.Id)
		}
		return textCommand(`publish_artifact {node_id: %q, version {artifact: "base", job_id: "sft-1", epoch: 1, content_name: "x", manifest_sha256: "%032d"}}`, task.NodeId, 1)
	case s.Job("run-1").GetEpoch() > 0 && drawWithProbability(t, 10):
		changes := []string{`change_access {revoke: "u-ann"}`, `remove_access_key {id: "key"}`, `change_job {job_id: "run", change {priority: 1}}`}
		return textCommand("%s", rapid.SampledFrom(changes).Draw(t, "change"))
	}
	c := drawRunCommand(t, s)
	if submit := c.GetSubmitJob(); submit != nil {
		submit.User = "u-ann"
		submit.Spec.After = []*pb.Dependency{{Job: "sft", Kind: pb.DependencyKind_DEPENDENCY_KIND_ANY}}
	}
	for _, gang := range c.GetApplyPlan().GetGangs() {
		gang.ServiceKey = &pb.AccessKey{Id: "key"}
	}
	return c
}

func drawRunCommand(t *rapid.T, s *state.State) *pb.Command {
	services := slices.Collect(s.Services())
	switch {
	case s.Cluster() == nil:
		return &pb.Command{Op: &pb.Command_InitCluster{InitCluster: &pb.InitCluster{Meta: &pb.ClusterMeta{ClusterId: "c-1", Name: "test", StateVersion: stateversion.Weights}}}}
	case s.Index() < 4:
		return drawNode(t, s)
	case s.Artifact("base") == nil:
		return &pb.Command{Op: &pb.Command_PublishArtifact{PublishArtifact: &pb.PublishArtifact{NodeId: drawNodeID(t), Version: weightsContent("base", 0)}}}
	case len(services) == 0:
		return drawRun(t)
	case drawWithProbability(t, 12):
		return rapid.SampledFrom([]func(*rapid.T, *state.State) *pb.Command{drawReport, drawReport, drawReplicas, drawReplicas, drawLoseTasks, drawEvict, drawStop}).Draw(t, "fault")(t, s)
	}
	return rapid.SampledFrom([]func(*rapid.T, *state.State) *pb.Command{drawWeightsChange, drawWeightsReport, drawWeightsChange, drawWeightsReport, drawRunPlan, drawRunCheckpoint}).Draw(t, "kind")(t, s)
}

func weightsContent(artifact string, number int64) *pb.ArtifactVersion {
	digest := sha256.Sum256([]byte{byte(number)})
	return &pb.ArtifactVersion{Artifact: artifact, ManifestSha256: digest[:], ContentName: "weights", SizeBytes: 10, Files: 1}
}

func drawRun(t *rapid.T) *pb.Command {
	spec := func(name string, options map[string]string) *pb.JobSpec {
		options["cpu"] = "100"
		return submitCommand(scriptLine{args: []string{name}, set: options}).GetSubmitJob().Spec
	}
	run, service := spec("run", map[string]string{}), spec("s", map[string]string{"ports": "http", "replicas": "2/2"})
	service.Roles[0].Inputs = []*pb.InputSpec{{Artifact: &pb.ArtifactRef{Name: "base"}}}
	service.Service.Weights = &pb.WeightsSpec{Initial: "base", Update: pb.WeightsUpdate(rapid.IntRange(1, 3).Draw(t, "update"))}
	run.Checkpoint, run.Retries, run.Services, run.EachCheckpoint = &pb.CheckpointSpec{}, 2, []*pb.JobSpec{service}, spec("eval", map[string]string{})
	return &pb.Command{Op: &pb.Command_SubmitJob{SubmitJob: &pb.SubmitJob{Spec: run}}}
}

// drawRunPlan places a pending job, together with the pending replicas of its services.
func drawRunPlan(t *rapid.T, s *state.State) *pb.Command {
	place := func(j *pb.Job, position int) *pb.GangPlacement {
		return &pb.GangPlacement{JobId: j.Id, Epoch: j.Epoch + 1, Tasks: []*pb.TaskPlacement{drawPlacement(t, s, j.Spec, position, 1)}}
	}
	job := drawJob(t, s, isPendingJob)
	if len(job.GetSpec().GetRoles()) == 0 {
		return drawNode(t, s)
	}
	gang := place(job, 0)
	for _, service := range s.OwnedServices(job) {
		for r := range s.Replicas(service.Id) {
			if isPendingJob(r) {
				gang.Replicas = append(gang.Replicas, place(r, len(gang.Replicas)+1))
			}
		}
	}
	return &pb.Command{Op: &pb.Command_ApplyPlan{ApplyPlan: &pb.ApplyPlan{Gangs: []*pb.GangPlacement{gang}}}}
}

func drawRunCheckpoint(t *rapid.T, s *state.State) *pb.Command {
	for j := range s.Jobs() {
		if task := s.Task(state.TaskID(j.Id, j.Epoch, 0)); task != nil && j.Spec.EachCheckpoint != nil && isRunningJob(j) {
			return commandBuilders["save"](nil, scriptLine{args: []string{task.NodeId, task.Id, fmt.Sprint(rapid.IntRange(1, 9).Draw(t, "step"))}, set: map[string]string{}})
		}
	}
	return drawRunPlan(t, s)
}

func drawWeightsChange(t *rapid.T, s *state.State) *pb.Command {
	service := rapid.SampledFrom(slices.Collect(s.Services())).Draw(t, "service")
	status := service.Serving.Weights
	c := &pb.ChangeWeights{JobId: service.Id, Serial: status.GetSerial()}
	for r := range s.Replicas(service.Id) {
		if v := state.WantedWeights(service, r); v != nil && r.Replica.Weights.Staged == v.Serial || drawWithProbability(t, 3) {
			list := rapid.SampledFrom([]*[]string{&c.Load, &c.Drain}).Draw(t, "order")
			*list = append(*list, r.Id)
		}
	}
	switch {
	case status.GetNext() == nil && len(c.Load) == 0 || drawWithProbability(t, 5):
		c.Offer = &pb.WeightsOffer{Number: int64(rapid.IntRange(1, 5).Draw(t, "number"))}
		c.Offer.Content = weightsContent("", c.Offer.Number)
		c.Offer.Content.JobId, c.Offer.Content.NodeIds = service.Serving.Owner.GetJobId(), []string{drawNodeID(t)}
	case drawWithProbability(t, 20):
		c.Load, c.Drain, c.Restart, c.Accept = nil, nil, state.RestartsForWeights(service), drawWithProbability(t, 30)
		c.Reject = rapid.SampledFrom([]string{"", "", "it is drawn"}).Draw(t, "reject")
	}
	return &pb.Command{Op: &pb.Command_ChangeWeights{ChangeWeights: c}}
}

// drawWeightsReport reports a replica as running, usually with the weights that the replica was told to have.
func drawWeightsReport(t *rapid.T, s *state.State) *pb.Command {
	r := drawJob(t, s, func(j *pb.Job) bool { return j.Replica.GetWeights() != nil && isRunningJob(j) })
	task := s.Task(state.TaskID(r.GetId(), r.GetEpoch(), 0))
	if r.GetReplica().GetWeights() == nil || task == nil {
		return drawRunPlan(t, s)
	}
	service, w := s.Job(r.Parent), r.Replica.Weights
	report := &pb.WeightsReport{Loaded: w.Target.Serial, Staged: state.WantedWeights(service, r).GetSerial()}
	if drawWithProbability(t, 15) {
		report = &pb.WeightsReport{Loaded: w.Loaded.Serial, Failed: service.Serving.Weights.Serial, Reason: "it is drawn"}
	}
	return &pb.Command{Op: &pb.Command_ReportTasks{ReportTasks: &pb.ReportTasks{NodeId: task.NodeId, Reports: []*pb.TaskReport{
		{TaskId: task.Id, Epoch: task.Epoch, State: pb.TaskState_TASK_STATE_RUNNING, Answers: drawWithProbability(t, 90), Weights: report}}}}}
}

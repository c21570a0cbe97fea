package api

import (
	"slices"
	"testing"

	"google.golang.org/protobuf/proto"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
	"llmos/server/schedulerinput"
	"llmos/server/securitycheck"
)

func (t *teamCluster) setSchedulerConfig(user string, config *pb.SchedulerConfig) (*pb.SetSchedulerConfigResponse, error) {
	return t.clusterClient(user).SetSchedulerConfig(t.ctx, &pb.SetSchedulerConfigRequest{Config: config})
}

func TestOnlyAdministratorChangesMultiTeam(t *testing.T) {
	c := newTeamCluster(t)
	_, err := c.setSchedulerConfig("nina", &pb.SchedulerConfig{MultiTeamOff: true})
	c.wantError(err, denied, "would change the setting security.multi_team")
	c.mustSucceed(c.setSchedulerConfig("admin", &pb.SchedulerConfig{MultiTeamOff: true}))
	_, err = c.setSchedulerConfig("nina", &pb.SchedulerConfig{MultiTeam: true})
	c.wantError(err, denied, "would change the setting security.multi_team")
	c.mustSucceed(c.setSchedulerConfig("admin", &pb.SchedulerConfig{MultiTeam: true}))
	_, err = c.setSchedulerConfig("nina", &pb.SchedulerConfig{Order: "fifo"}) // omitting the field would reset the setting
	c.wantError(err, denied, "requires the role admin")
	if got := c.f.State().SchedulerConfig(); !got.MultiTeam || got.Order != "" {
		t.Errorf("the configuration after a denied request is %v, want only multi_team", got)
	}
	c.mustSucceed(c.setSchedulerConfig("nina", &pb.SchedulerConfig{Order: "fifo", MultiTeam: true}))

	// This command was authorized before the setting was turned on.
	stale := &pb.SetSchedulerConfig{Config: &pb.SchedulerConfig{MultiTeamOff: true}}
	results, err := c.backend.Propose(c.ctx, &pb.Command{Op: &pb.Command_SetSchedulerConfig{SetSchedulerConfig: stale}})
	if err != nil || results[0].GetFault().GetKind() != pb.ErrorKind_ERROR_KIND_CONFLICT || !c.f.State().IsMultiTeam() {
		t.Errorf("Propose(the earlier configuration) = %v, %v; want a conflict that keeps the setting", results, err)
	}
}

func TestMultiTeamLimitsPriorityOnEveryPath(t *testing.T) {
	const cause = "which is 50 because the setting security.multi_team is on"
	c := newTeamCluster(t)
	c.mustSucceed(c.setSchedulerConfig("admin", &pb.SchedulerConfig{MultiTeamOff: true}))
	urgent := func(spec *pb.JobSpec) *pb.JobSpec { spec.Priority = 90; return spec }
	earlier := c.mustSubmit("rita", urgent(teamJobSpec("earlier", "red")))
	resp, err := c.setSchedulerConfig("admin", &pb.SchedulerConfig{MultiTeam: true})
	if err != nil || len(resp.Warnings) != 2 {
		t.Fatalf("SetSchedulerConfig() = %v, %v; want warnings about the node and the earlier job", resp, err)
	}
	var enforcer schedulerinput.PolicyEnforcer
	if got := enforcer.ConstrainJob(c.f.State(), schedulerinput.JobFromSpec(earlier.Spec), earlier.Spec, nil, nil).Priority; got != 50 {
		t.Errorf("ConstrainJob(earlier) has priority %d, want 50", got)
	}

	cron := teamJobSpec("cron", "red")
	cron.Cron = &pb.CronSpec{Schedule: "@daily"}
	for _, spec := range []*pb.JobSpec{teamJobSpec("job", "red"), teamServiceSpec("service", "red"), cron, teamJobSpec("unnamed-queue", "")} {
		_, err = c.submitAs("admin", urgent(spec))
		c.wantError(err, pb.ErrorKind_ERROR_KIND_INVALID, cause)
		_, err = c.clusterClient("admin").PlanJob(c.ctx, &pb.PlanJobRequest{Spec: spec})
		c.wantError(err, denied, cause)
	}
	c.mustSubmit("rita", teamServiceSpec("web", "red"))
	_, err = c.clusterClient("rita").SubmitJob(c.ctx, &pb.SubmitJobRequest{Spec: urgent(teamServiceSpec("web", "red")), Update: true})
	c.wantError(err, pb.ErrorKind_ERROR_KIND_INVALID, cause)
	_, err = c.clusterClient("rita").UpdateJobs(c.ctx, &pb.UpdateJobsRequest{JobIds: []string{earlier.Id}, Change: &pb.JobChange{Priority: proto.Int32(80)}})
	c.wantError(err, pb.ErrorKind_ERROR_KIND_INVALID, cause)
	_, err = c.setQueues("olga", &pb.Queue{Name: "red/lab", PriorityMax: 90})
	c.wantError(err, denied, "the setting security.multi_team limits queue red to priority 50")

	c.mustSucceed(c.setQueues("nina", &pb.Queue{Name: "red", PriorityMax: 90}))
	c.mustSubmit("rita", urgent(teamJobSpec("allowed", "red")))
}

func TestMultiTeamAppliesToLaterQueues(t *testing.T) {
	c := newTeamCluster(t)
	c.mustSucceed(c.setSchedulerConfig("admin", &pb.SchedulerConfig{MultiTeam: true}))
	c.mustSucceed(c.setQueues("admin", &pb.Queue{Name: "green"}, &pb.Queue{Name: "green/a"}, &pb.Queue{Name: "green/b", PriorityMax: 25, Isolated: true}))
	resp, err := c.clusterClient("rita").ListQueues(c.ctx, &pb.ListQueuesRequest{Stale: true})
	c.mustSucceed(nil, err)
	const all = pb.NetworkReach_NETWORK_REACH_ALL
	for _, v := range resp.Queues {
		want := &pb.EffectiveQueueRules{PriorityMax: 50, Isolated: true, Network: all}
		if v.Queue.Name == "green/b" {
			want = &pb.EffectiveQueueRules{PriorityMax: 25, PriorityMaxFrom: "green/b", Isolated: true, IsolatedFrom: "green/b", Network: all}
		}
		if !proto.Equal(v.Effective, want) {
			t.Errorf("ListQueues() has the rules %v for %s, want %v", v.Effective, v.Queue.Name, want)
		}
	}
	if state.SharesDefaultOutputs(c.f.State(), &pb.ClusterMeta{}) {
		t.Error("SharesDefaultOutputs() = true for a cluster from an earlier release, want false")
	}
}

func TestSecurityCheckFindsArtifactThatPredatesQueue(t *testing.T) {
	c := newTeamCluster(t)
	c.pushArtifact("rita", "green/model", "red")
	c.pushArtifact("rita", "red/model", "red")
	c.mustSucceed(c.setQueues("admin", &pb.Queue{Name: "green"}))
	if got, want := securitycheck.Gather(c.f.State(), nil, 0).MisplacedArtifacts, []string{"green/model"}; !slices.Equal(got, want) {
		t.Errorf("Gather() has the misplaced artifacts %q, want %q", got, want)
	}
}

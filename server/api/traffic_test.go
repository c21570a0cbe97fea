package api

import (
	"strings"
	"testing"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
)

// TestExplainDescribesServiceAndReplicas checks that the explanation of a service comes from the
// leader's controller, and that of a replica from its job record and its last probe.
func TestExplainDescribesServiceAndReplicas(t *testing.T) {
	r := newFakeCluster(t)
	api := pb.NewClusterServiceClient(r.dialAs(r.startServer("s-000000000001"), roleUser, "jane"))
	const node = "n-000000000001"
	r.registerNode(node, "a", "127.0.0.1:1", 0)
	spec := &pb.JobSpec{Name: "chat", Kind: pb.JobKind_JOB_KIND_SERVICE, Priority: 50, Service: &pb.ServiceSpec{ReplicasMin: 1, ReplicasMax: 1},
		Roles: []*pb.RoleSpec{{Name: "replica", Count: 1, Command: []string{"x"}, Ports: []string{"http"}, Resources: &pb.Resources{CpuMilli: 1000, MemoryBytes: 1}}}}
	r.mustApply(&pb.Command{Op: &pb.Command_SubmitJob{SubmitJob: &pb.SubmitJob{Spec: spec, User: "jane"}}},
		&pb.Command{Op: &pb.Command_ChangeReplicas{ChangeReplicas: &pb.ChangeReplicas{JobId: "chat-1", Revision: 1, Replicas: -1, Start: 1}}})
	r.setReasonAndProgress("0 of 1 replica ready")
	x, err := api.ExplainJob(testContext(t), &pb.ExplainJobRequest{JobId: "chat"})
	if err != nil || x.Reason != "0 of 1 replica ready" {
		t.Errorf("ExplainJob() for the service = %v, %v; want the reason \"0 of 1 replica ready\"", x, err)
	}
	v, err := api.GetJob(testContext(t), &pb.GetJobRequest{JobId: "chat"})
	if err != nil || v.Service.GetNext() != "of chat-1" {
		t.Errorf("GetJob() returned the service view %v, %v; want Next = \"of chat-1\"", v.GetService(), err)
	}
	r.mustApply(&pb.Command{Op: &pb.Command_ApplyPlan{ApplyPlan: &pb.ApplyPlan{Gangs: []*pb.GangPlacement{{JobId: "chat-1_0", Epoch: 1,
		Tasks: []*pb.TaskPlacement{{NodeId: node, Ports: []int32{20000, 20001}}}}}}}})
	r.reportTaskState("chat-1_0", node, 0, taskRunning, 0)
	r.setReasonAndProgress("")
	x, err = api.ExplainJob(testContext(t), &pb.ExplainJobRequest{JobId: "chat-1_0"})
	if err != nil || !strings.Contains(x.Reason, "the replica is not ready yet") {
		t.Errorf("ExplainJob() for the replica = %v, %v; want a reason that it is not ready yet", x, err)
	}

	task := taskID("chat-1_0", 1, 0)
	reportReadiness := func(ready bool, reason string) {
		r.mustApply(&pb.Command{Op: &pb.Command_ReportTasks{ReportTasks: &pb.ReportTasks{NodeId: node,
			Reports: []*pb.TaskReport{{TaskId: task, Epoch: 1, State: taskRunning, Answers: ready, Reason: reason}}}}})
	}
	expectReadiness := func(lastProbe, want string) {
		t.Helper()
		r.setReasonAndProgress("", &pb.Progress{TaskId: task, Unready: lastProbe})
		x, err := api.ExplainJob(testContext(t), &pb.ExplainJobRequest{JobId: "chat-1_0"})
		if _, got, _ := strings.Cut(x.GetReason(), "; "); err != nil || got != want {
			t.Errorf("ExplainJob() returned a reason that ends in %q, %v; want %q", got, err, want)
		}
	}
	expectReadiness("status 404", "the replica is not ready: status 404")
	expectReadiness(strings.Repeat("x", 64<<10), "the replica is not ready: "+strings.Repeat("x", 599)+"…")
	reportReadiness(true, "")
	expectReadiness("status 404", "") // the progress report is older than the task report
	reportReadiness(false, "status 503")
	expectReadiness("", "the replica is not ready: status 503")
	expectReadiness("status 500", "the replica is not ready: status 500")
}

func TestGatewayTrafficReportsAreValidated(t *testing.T) {
	r := newFakeCluster(t)
	api := pb.NewClusterServiceClient(r.dialAs(r.startServer("s-000000000001"), roleUser, "jane"))
	if got, err := api.ReportTraffic(testContext(t), &pb.ReportTrafficRequest{GatewayId: "abc"}); err != nil || got.Gateways != 3 {
		t.Errorf("ReportTraffic() = %v, %v; want Gateways = 3", got, err)
	}
	for field, req := range map[string]*pb.ReportTrafficRequest{
		"gateway_id":      {},
		"adapter_changes": {GatewayId: "abc", AdapterChanges: []*pb.ChangeAdapterNames{{Add: []string{""}}}},
		"charges":         {GatewayId: "abc", Charges: make([]*pb.TokenCharge, maxReportedCharges+1)},
	} {
		for i := range req.Charges {
			req.Charges[i] = &pb.TokenCharge{}
		}
		if _, err := api.ReportTraffic(testContext(t), req); err == nil || fault.From(err).Fault.Field != field {
			t.Errorf("ReportTraffic() with an invalid %s returned %v, want an error for that field", field, err)
		}
	}
}

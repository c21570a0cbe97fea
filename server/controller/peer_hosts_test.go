package controller_test

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"

	pb "llmos/proto/llmos/v1"
	"llmos/server/controller"
	"llmos/server/jobspec"
)

// newClosedCluster returns a cluster with the nodes n-a to n-c, and submits a job to a queue with the
// given network policy. The nodes have 4, 2 and 1 GPUs.
func newClosedCluster(t *testing.T, reach pb.NetworkReach, fields string) *testController {
	r := newTestController(t)
	r.mustApply(&pb.Command{Op: &pb.Command_SetQueues{SetQueues: &pb.SetQueues{Queues: []*pb.Queue{{Name: "closed", Weight: 1, Network: reach}}}}})
	for _, node := range []string{"n-a/1 gpus=4", "n-b/1 gpus=2", "n-c/1 gpus=1"} {
		r.openSession(strings.Fields(node + " egress=yes"))
	}
	r.collectMessages()
	spec, err := jobspec.Parse("rl.yaml", []byte("{name: rl, queue: closed, command: x, "+fields+"}"))
	if err != nil {
		t.Fatal(err)
	}
	jobspec.AddServicePorts(spec)
	r.mustApply(&pb.Command{Op: &pb.Command_SubmitJob{SubmitJob: &pb.SubmitJob{User: "someone", Spec: spec}}})
	return r
}

// wantPeerHosts compares the last list that each node has received since the previous call. It ignores
// tasks that are told to stop.
func (r *testController) wantPeerHosts(want string) {
	r.t.Helper()
	last := map[string]string{}
	for _, m := range r.collectMessages() {
		for _, a := range m.Message.GetDesired().GetAssignments() {
			if a.PeerHosts != nil && a.Task.Desired == pb.TaskDesired_TASK_DESIRED_RUN {
				last[m.NodeID] = fmt.Sprint(m.NodeID, a.PeerHosts.Hosts)
			}
		}
	}
	if got := strings.Join(slices.Sorted(maps.Values(last)), " "); got != want {
		r.t.Fatalf("the nodes got the peer hosts %q, want %q", got, want)
	}
}

// reportTaskOn reports the state of the only task on a node.
func (r *testController) reportTaskOn(node string, seq uint64, report *pb.TaskReport) {
	for t := range r.log.State().NodeTasks(node) {
		report.TaskId, report.Epoch = t.Id, t.Epoch
	}
	r.loop.Step(controller.ReportsReceived{NodeID: node, Session: 1, Seq: seq, Reports: []*pb.TaskReport{report}}, r.now)
}

const trainerWithService = "resources: {gpus: 4}, services: [{name: rollout, command: x, resources: {gpus: 2}, service: {replicas: 1}}]"

func TestJobAndReplicaGetEachOthersHosts(t *testing.T) {
	for _, reach := range []pb.NetworkReach{pb.NetworkReach_NETWORK_REACH_NONE, pb.NetworkReach_NETWORK_REACH_CLUSTER} {
		r := newClosedCluster(t, reach, trainerWithService)
		r.wantPeerHosts("n-a[n-b] n-b[n-a n-b]")

		r.mustApply(submitCommand(t, []string{"other", "gpus=1"}))
		r.wantPeerHosts("")

		r.openSession([]string{"n-b/2", "egress=yes", "host=10.9.0.2"})
		r.wantPeerHosts("n-a[10.9.0.2] n-b[10.9.0.2 n-a]")
	}
}

func TestSpareIsPeerUntilItEnds(t *testing.T) {
	r := newClosedCluster(t, pb.NetworkReach_NETWORK_REACH_NONE, "resources: {gpus: 2}, on_failure: replace, spares: 1, retries: 3")
	r.wantPeerHosts("n-b[]")

	r.reportTaskOn("n-b", 1, &pb.TaskReport{State: pb.TaskState_TASK_STATE_RUNNING, Listens: true})
	r.wantPeerHosts("n-a[n-a n-b] n-b[n-a]")

	r.mustApply(stopCommand("rl-spare-1"))
	r.wantPeerHosts("")
	r.reportTaskOn("n-a", 1, &pb.TaskReport{State: pb.TaskState_TASK_STATE_STOPPED})
	r.wantPeerHosts("n-b[]")
}

func TestPeerHostsNeedPolicy(t *testing.T) {
	newClosedCluster(t, pb.NetworkReach_NETWORK_REACH_ALL, trainerWithService).wantPeerHosts("")
}

func TestRemovedNodeOfEndedTaskIsNoPeer(t *testing.T) {
	const service = "services: [{name: rollout, command: x, resources: {gpus: 3}, service: {replicas: 1}}]"
	r := newClosedCluster(t, pb.NetworkReach_NETWORK_REACH_NONE, "count: 2, one_per_node: true, resources: {gpus: 1}, "+service)
	r.wantPeerHosts("n-a[n-a n-b n-c] n-b[n-a] n-c[n-a]")
	r.reportTaskOn("n-b", 1, &pb.TaskReport{State: pb.TaskState_TASK_STATE_SUCCEEDED})
	r.collectMessages()

	lost := &pb.SetNodeState{NodeId: "n-b", State: pb.NodeState_NODE_STATE_LOST}
	r.mustApply(&pb.Command{Op: &pb.Command_SetNodeState{SetNodeState: lost}})
	r.mustApply(&pb.Command{Op: &pb.Command_RemoveNode{RemoveNode: &pb.RemoveNode{NodeId: "n-b"}}})
	r.wantPeerHosts("n-a[n-a n-c]")
}

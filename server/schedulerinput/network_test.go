package schedulerinput

import (
	"slices"
	"strings"
	"testing"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
	"llmos/server/scheduler"
)

const (
	reachAll     = pb.NetworkReach_NETWORK_REACH_ALL
	reachCluster = pb.NetworkReach_NETWORK_REACH_CLUSTER
	reachNone    = pb.NetworkReach_NETWORK_REACH_NONE
)

// TestQueueNetworkPolicyIsInheritedAndEnforced checks that a child queue cannot relax its parent's
// network policy or isolation, and that jobs avoid the nodes that cannot enforce them.
func TestQueueNetworkPolicyIsInheritedAndEnforced(t *testing.T) {
	st := stateWithQueues(t, &pb.Queue{Name: "vision", Weight: 1, Network: reachNone}, &pb.Queue{Name: "vision/small", Parent: "vision", Weight: 1},
		&pb.Queue{Name: "vision/web", Parent: "vision", Weight: 1, Network: reachAll}, &pb.Queue{Name: "free", Weight: 1},
		&pb.Queue{Name: "private", Weight: 1, Isolated: true}, &pb.Queue{Name: "private/lab", Parent: "private", Weight: 1})
	docker, apptainer := &pb.ContainerEngine{Kind: "docker", Socket: "/run/docker.sock"}, &pb.ContainerEngine{Kind: "apptainer", FileRunner: "/usr/bin/apptainer"}
	guard := &PolicyEnforcer{}
	for _, c := range []struct {
		queue, image string
		node         *pb.Node
		wantReason   string
	}{
		{"vision", "", &pb.Node{BoundsNetwork: true}, ""},
		{"vision", "", &pb.Node{}, "the agent can enforce the network policy of queue vision (the agent must run as root, on Linux 4.18 or later)"},
		{"vision/small", "", &pb.Node{}, "the network policy of queue vision ("},
		{"vision/web", "", &pb.Node{}, "the network policy of queue vision ("},
		{"private/lab", "", &pb.Node{}, "the agent can isolate queue private"},
		{"private/lab", "", &pb.Node{IsolatesQueues: true}, ""},
		{"private", "python:3.12", &pb.Node{IsolatesQueues: true, BoundsNetwork: true, Engine: docker}, "Docker and Podman cannot isolate queue private"},
		{"private", "python:3.12", &pb.Node{IsolatesQueues: true, BoundsNetwork: true, Engine: apptainer}, ""},
		{"free", "", &pb.Node{}, ""},
		{"vision", "", &pb.Node{BoundsNetwork: true, Engine: docker}, ""},
		{"vision", "python:3.12", &pb.Node{BoundsNetwork: true, Engine: docker}, "in containers (only Apptainer supports this"},
		{"vision", "python:3.12", &pb.Node{BoundsNetwork: true, Engine: apptainer}, ""},
		{"free", "python:3.12", &pb.Node{Engine: docker}, ""},
	} {
		spec := &pb.JobSpec{Queue: c.queue, Roles: []*pb.RoleSpec{{Count: 1, Image: c.image}}}
		nodes := []scheduler.Node{{ID: "n", Name: "n", Labels: NodeLabels(c.node), CPU: 1, PortMin: 1, PortMax: 9}}
		reason := scheduler.CheckFeasible(guard.ConstrainJob(st, JobFromSpec(spec), spec, nil, nil), nodes).Text
		if (reason != "") != (c.wantReason != "") || !strings.Contains(reason, c.wantReason) {
			t.Errorf("case %+v: CheckFeasible() = %q, want %q", c, reason, c.wantReason)
		}
	}
}

// TestAllowedHostsFollowQueueNetworkPolicy checks that a task may reach the hosts of its attempt or
// of the whole cluster, including their addresses on the network that ranks use.
func TestAllowedHostsFollowQueueNetworkPolicy(t *testing.T) {
	txn := state.Begin(stateWithQueues(t, &pb.Queue{Name: "alone", Weight: 1, Network: reachNone}, &pb.Queue{Name: "inside", Weight: 1, Network: reachCluster}, &pb.Queue{Name: "free", Weight: 1}), 2, 0)
	for _, n := range []*pb.Node{{Id: "n-1", Name: "a", Addr: "10.0.0.1:7301"}, {Id: "n-2", Name: "b", Addr: "10.0.0.2:7301", RanksHost: "10.9.0.2"}, {Id: "n-3", Name: "c", Addr: "gpu3:7301"}} {
		n.State = pb.NodeState_NODE_STATE_READY
		if f := txn.PutNode(n); f != nil {
			t.Fatalf("PutNode() failed: %v", f)
		}
	}
	tasks := []*pb.Task{{Id: "j.e1.r0", JobId: "j", Epoch: 1, NodeId: "n-1"}, {Id: "j.e1.r1", JobId: "j", Epoch: 1, Rank: 1, NodeId: "n-2"}, {Id: "k.e1.r0", JobId: "k", Epoch: 1, NodeId: "n-3"}}
	for _, k := range tasks {
		k.State = pb.TaskState_TASK_STATE_ASSIGNED
		if f := txn.PutTask(k); f != nil {
			t.Fatalf("PutTask() failed: %v", f)
		}
	}
	st, guard := txn.Commit(), &PolicyEnforcer{}
	for _, c := range []struct {
		queue string
		reach pb.NetworkReach
		hosts string
	}{{"alone", reachNone, "10.0.0.1 10.9.0.2"}, {"inside", reachCluster, "10.0.0.1 10.0.0.2 10.9.0.2 gpu3"}, {"free", reachAll, ""}, {"inside", reachCluster, "10.0.0.1 10.0.0.2 10.9.0.2 gpu3"}} {
		reach := state.RulesForQueue(st, c.queue).Network
		hosts := guard.ReachableHosts(st, tasks[0], reach)
		if reach != c.reach || !slices.Equal(hosts, strings.Fields(c.hosts)) {
			t.Errorf("queue %s has network policy %s and ReachableHosts() = %q, want %s and %q", c.queue, reach, hosts, c.reach, c.hosts)
		}
	}
}

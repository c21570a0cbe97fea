package schedulerinput

import (
	"strings"
	"testing"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
	"llmos/server/scheduler"
)

func TestUnmetQueuePolicyConstraintsGetSpecificHints(t *testing.T) {
	txn := state.Begin(stateWithQueues(t, &pb.Queue{Name: "free", Weight: 1}, &pb.Queue{Name: "shared", Weight: 1, RunAs: []string{"train"}},
		&pb.Queue{Name: "offline", Weight: 1, Network: pb.NetworkReach_NETWORK_REACH_NONE}, &pb.Queue{Name: "private", Weight: 1, Isolated: true}), 2, 0)

	txn.PutReservation(&pb.Reservation{Name: "demo", Queue: "private"})
	txn.PutUser(&pb.Person{Id: "u-bob", Name: "bob"})
	txn.PutAccessPolicy(&pb.AccessPolicy{Grants: []*pb.AccessGrant{{To: []string{"bob"}, Role: pb.AccessRole_ACCESS_ROLE_MEMBER, Queue: "free"}}})
	st := txn.Commit()
	docker := &pb.ContainerEngine{Kind: "docker", Socket: "/run/docker.sock"}
	mount := []*pb.MountSpec{{Source: "/data"}}
	inRack := &pb.PlacementSpec{Where: &pb.Expr{Expr: &pb.Expr_Match{Match: &pb.ExprMatch{Key: "rack", Values: []string{"r1"}}}}}
	const labels = "to see the labels of each node, run: llmos nodes"
	for _, c := range []struct {
		name       string
		spec       *pb.JobSpec
		role       *pb.RoleSpec
		nodes      []*pb.Node
		want       string
		wantLabels bool
	}{
		{"denied account", &pb.JobSpec{Queue: "shared"}, &pb.RoleSpec{User: "root"}, []*pb.Node{{TaskUser: "train"}}, "omit the user field, or use train", false},
		{"default user is root", &pb.JobSpec{Queue: "shared"}, &pb.RoleSpec{}, []*pb.Node{{TaskUser: "root"}}, "llmos agent --user", false},
		{"network policy", &pb.JobSpec{Queue: "offline"}, &pb.RoleSpec{}, []*pb.Node{{TaskUser: "train"}}, agentRemedy, false},
		{"isolation", &pb.JobSpec{Queue: "private"}, &pb.RoleSpec{}, []*pb.Node{{TaskUser: "train"}}, agentRemedy, false},
		{"network policy in Docker", &pb.JobSpec{Queue: "offline"}, &pb.RoleSpec{Image: "python:3.12"},
			[]*pb.Node{{TaskUser: "train", BoundsNetwork: true, Engine: docker}}, containerRemedy, false},
		{"mount", &pb.JobSpec{Queue: "free"}, &pb.RoleSpec{Mounts: mount}, []*pb.Node{{TaskUser: "train"}}, "llmos agent --allow-mount", false},
		{"image file", &pb.JobSpec{Queue: "free"}, &pb.RoleSpec{Image: "/shared/train.sif"}, []*pb.Node{{TaskUser: "train", Engine: docker}}, "install Apptainer", false},
		{"reservation", &pb.JobSpec{Queue: "free", Reservation: "demo"}, &pb.RoleSpec{}, []*pb.Node{{TaskUser: "train"}}, "llmos reserve ls", false},
		{"label", &pb.JobSpec{Queue: "shared", Placement: inRack}, &pb.RoleSpec{}, []*pb.Node{{TaskUser: "train"}}, labels, true},
		{"mount and label on different nodes", &pb.JobSpec{Queue: "free", Placement: inRack}, &pb.RoleSpec{Mounts: mount},
			[]*pb.Node{{TaskUser: "train", Folders: []*pb.HostFolder{{Path: "/data"}}}, {TaskUser: "train", Labels: map[string]string{"rack": "r1"}}}, "llmos agent --allow-mount", true},
	} {
		c.role.Count, c.spec.Roles = 1, []*pb.RoleSpec{c.role}
		var nodes []scheduler.Node
		for i, n := range c.nodes {
			id := string(rune('a' + i))
			nodes = append(nodes, scheduler.Node{ID: id, Name: id, Labels: NodeLabels(n), CPU: 1, PortMin: 1, PortMax: 9})
		}
		job := JobFromSpec(c.spec)
		job.User = "u-bob"
		reason := scheduler.CheckFeasible((&PolicyEnforcer{}).ConstrainJob(st, job, c.spec, nil, nil), nodes)
		if !strings.Contains(reason.Remedy, c.want) || strings.Contains(reason.Remedy, labels) != c.wantLabels {
			t.Errorf("%s: the CheckFeasible() reason %q has the remedy %q, want %q (with the label remedy: %v)", c.name, reason.Text, reason.Remedy, c.want, c.wantLabels)
		}
	}
}

package schedulerinput

import (
	"strings"
	"testing"

	"llmos/fsm/access"
	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
	"llmos/server/scheduler"
)

// runAsPolicyFor returns the policy for a cluster operator or for a user without roles.
func runAsPolicyFor(st *state.State, queue string, operator bool) RunAsPolicy {
	user := &access.User{}
	if operator {
		user = access.ServerUser("s-1")
	}
	return RunAsPolicyFor(st, access.NewTable(st), user, queue)
}

// TestUnixAccountMustBeAllowedByAllParentQueues checks that an account must be in every run_as list
// from the queue up to the root, both at submission and for pending jobs.
func TestUnixAccountMustBeAllowedByAllParentQueues(t *testing.T) {
	st := stateWithQueues(t, &pb.Queue{Name: "vision", Weight: 1, RunAs: []string{"train", "1000"}}, &pb.Queue{Name: "vision/small", Parent: "vision", Weight: 1},
		&pb.Queue{Name: "vision/ops", Parent: "vision", Weight: 1, RunAs: []string{"root", "1000"}}, &pb.Queue{Name: "free", Weight: 1},
		&pb.Queue{Name: "ops", Weight: 1, RunAs: []string{"root"}}, &pb.Queue{Name: "forced", Weight: 1, Account: "svc"})
	guard := &PolicyEnforcer{}
	nodes := func(taskUser string) []scheduler.Node {
		return []scheduler.Node{{ID: "n", Name: "n", Labels: NodeLabels(&pb.Node{TaskUser: taskUser}), CPU: 1, PortMin: 1, PortMax: 9}}
	}
	for _, c := range []struct{ queue, user, taskUser, wantError, wantReason string }{ // In these cases, the job's owner is a cluster operator.
		{"vision", "train", "root", "", ""},
		{"vision", "1000", "root", "", ""},
		{"vision", "", "train", "", ""},
		{"vision", "", "root", "", "the default task user is not root (running as root is not allowed: the run_as list of queue vision does not include that account"},
		{"vision", "", "0", "", "the default task user is not root"},
		{"vision", "", "", "", "the default task user is not root"}, // An older agent does not report its task user.
		{"vision/small", "root", "train", `the job is not allowed to run as "root": the run_as list of queue vision does not include`, "tasks are allowed to run as root (the run_as list of queue vision"},
		{"vision/small", "00", "train", `the job is not allowed to run as "00"`, "tasks are allowed to run as 00"},
		{"ops", "0", "train", "", ""},
		{"ops", "", "root", "", ""},
		{"vision/ops", "1000", "root", "", ""},
		{"vision/ops", "0", "train", `is not allowed to run as "0"`, "tasks are allowed to run as 0"},
		{"vision/ops", "", "root", "", "the default task user is not root"},
		{"forced", "svc", "root", "", ""},
		{"forced", "", "train", "queue forced runs all tasks as svc", "queue forced runs all tasks as svc"},
		{"vision/ops", "train", "root", `is not allowed to run as "train": the run_as list of queue vision/ops`, "tasks are allowed to run as train (the run_as list of queue vision/ops"},
		{"free", "root", "root", "", ""},
		{"free", "", "", "", ""},
	} {
		spec := &pb.JobSpec{Queue: c.queue, Roles: []*pb.RoleSpec{{Count: 1, User: c.user}}}
		err := runAsPolicyFor(st, c.queue, true).CheckRoles(spec)
		if (err != nil) != (c.wantError != "") || err != nil && !strings.Contains(err.Message, c.wantError) {
			t.Errorf("case %+v: CheckRoles() = %v, want error text %q", c, err, c.wantError)
		}
		reason := scheduler.CheckFeasible(guard.ConstrainJob(st, JobFromSpec(spec), spec, nil, nil), nodes(c.taskUser)).Text
		if (reason != "") != (c.wantReason != "") || !strings.Contains(reason, c.wantReason) {
			t.Errorf("case %+v: CheckFeasible() = %q, want %q", c, reason, c.wantReason)
		}
	}
}

// TestNonOperatorsCannotRunTasksAsRoot checks that a user who is not a cluster operator can use
// only the accounts in the queue's run_as list and a node's non-root task user.
func TestNonOperatorsCannotRunTasksAsRoot(t *testing.T) {
	txn := state.Begin(stateWithQueues(t, &pb.Queue{Name: "vision", Weight: 1, RunAs: []string{"train"}}, &pb.Queue{Name: "free", Weight: 1}), 2, 0)
	txn.PutUser(&pb.Person{Id: "u-ann", Name: "ann"})
	txn.PutUser(&pb.Person{Id: "u-bob", Name: "bob"})
	txn.PutAccessPolicy(&pb.AccessPolicy{Grants: []*pb.AccessGrant{{To: []string{"ann"}, Role: pb.AccessRole_ACCESS_ROLE_OPERATOR, Queue: "/"},
		{To: []string{"bob"}, Role: pb.AccessRole_ACCESS_ROLE_OPERATOR, Queue: "free"}}})
	st, guard := txn.Commit(), &PolicyEnforcer{}
	asRoot := []scheduler.Node{{ID: "n", Name: "n", Labels: NodeLabels(&pb.Node{TaskUser: "root"}), CPU: 1, PortMin: 1, PortMax: 9}}
	for _, c := range []struct {
		who, queue, user string
		runs             bool
	}{{"u-ann", "free", "", true}, {"u-ann", "free", "root", true}, {"u-bob", "free", "", false}, {"u-bob", "free", "train", false}, {"u-bob", "vision", "train", true}} {
		spec := &pb.JobSpec{Queue: c.queue, Roles: []*pb.RoleSpec{{Count: 1, User: c.user}}}
		job := JobFromSpec(spec)
		job.User = c.who
		if reason := scheduler.CheckFeasible(guard.ConstrainJob(st, job, spec, nil, nil), asRoot).Text; (reason == "") != c.runs {
			t.Errorf("case %+v: CheckFeasible() = %q, want feasible = %v", c, reason, c.runs)
		}
		if err := runAsPolicyFor(st, c.queue, c.who == "u-ann").CheckRoles(spec); c.user != "" && (err == nil) != c.runs {
			t.Errorf("case %+v: CheckRoles() = %v, want allowed = %v", c, err, c.runs)
		}
	}
}

// TestTaskConfinementAndHomeAccessDependOnOwner checks that tasks are confined unless their owner
// is a cluster operator. A task gets an account's home directory only if the account is the
// owner's, or is one that the owner may select.
func TestTaskConfinementAndHomeAccessDependOnOwner(t *testing.T) {
	txn := state.Begin(stateWithQueues(t, &pb.Queue{Name: "vision", Weight: 1, RunAs: []string{"bob", "eve"}}, &pb.Queue{Name: "free", Weight: 1}), 2, 0)
	txn.PutUser(&pb.Person{Id: "u-ann", Name: "ann"})
	txn.PutUser(&pb.Person{Id: "u-bob", Name: "bob"})
	txn.PutAccessPolicy(&pb.AccessPolicy{Grants: []*pb.AccessGrant{{To: []string{"ann"}, Role: pb.AccessRole_ACCESS_ROLE_OPERATOR, Queue: "/"},
		{To: []string{"bob"}, Role: pb.AccessRole_ACCESS_ROLE_MEMBER, Queue: "/"}}})
	st, guard := txn.Commit(), &PolicyEnforcer{}
	for _, c := range []struct {
		who, queue, user, taskUser string
		confined, atHome           bool
	}{
		{"u-ann", "free", "bob", "train", false, true},
		{"u-ann", "free", "", "train", false, false},
		{"u-ann", "free", "", "", false, false}, // An older agent does not report its task user.
		{"u-bob", "free", "", "train", true, false},
		{"u-bob", "free", "", "bob", true, true},
		{"u-bob", "free", "", "ann", true, false},
		{"u-bob", "vision", "", "eve", true, true},
		{"u-bob", "vision", "eve", "train", true, true},
		{"u-old", "free", "", "train", false, false}, // This user predates the introduction of roles.
	} {
		got := guard.TaskPrivileges(st, &pb.Job{User: c.who, Spec: &pb.JobSpec{Queue: c.queue}}, &pb.RoleSpec{User: c.user}, &pb.Node{TaskUser: c.taskUser})
		if got.Confined != c.confined || got.AtHome != c.atHome {
			t.Errorf("case %+v: TaskPrivileges() = %v, want Confined = %v and AtHome = %v", c, got, c.confined, c.atHome)
		}
	}
}

func stateWithQueues(t *testing.T, queues ...*pb.Queue) *state.State {
	t.Helper()
	txn := state.Begin(state.New(), 1, 0)
	for _, q := range queues {
		txn.PutQueue(q)
	}
	return txn.Commit()
}

// TestUserCannotExecIntoTaskWithForbiddenUnixAccount checks that a user cannot open a shell in a
// task whose Unix account the user's own jobs may not use.
func TestUserCannotExecIntoTaskWithForbiddenUnixAccount(t *testing.T) {
	txn := state.Begin(stateWithQueues(t, &pb.Queue{Name: "vision", Weight: 1, RunAs: []string{"train"}}, &pb.Queue{Name: "free", Weight: 1}), 2, 0)
	for _, user := range []string{"root", "tasks"} {
		if f := txn.PutNode(&pb.Node{Id: "n-" + user, Name: user, TaskUser: user, State: pb.NodeState_NODE_STATE_READY}); f != nil {
			t.Fatalf("PutNode() failed: %v", f)
		}
	}
	st := txn.Commit()
	for _, c := range []struct {
		queue, user, node string
		wantError         string
	}{
		{"free", "", "n-tasks", ""},
		{"free", "", "n-root", `cannot access the task, because you are not allowed to use its Unix account "root": choosing a Unix account requires the cluster operator role`},
		{"free", "0", "n-tasks", `not allowed to use its Unix account "0"`},
		{"vision", "train", "n-root", ""},
		{"vision", "deploy", "n-tasks", `cannot access the task, because you are not allowed to use its Unix account "deploy": the run_as list of queue vision does not include that account`},
	} {
		job := &pb.Job{Spec: &pb.JobSpec{Queue: c.queue, Roles: []*pb.RoleSpec{{Name: "worker", User: c.user}}}}
		task := &pb.Task{Role: "worker", NodeId: c.node}
		err := runAsPolicyFor(st, c.queue, false).AuthorizeExec(st, job, task)
		if (err == nil) != (c.wantError == "") || err != nil && !strings.Contains(err.Error(), c.wantError) {
			t.Errorf("case %+v: AuthorizeExec() = %v, want error text %q", c, err, c.wantError)
		}
		if err := runAsPolicyFor(st, c.queue, true).AuthorizeExec(st, job, task); err != nil {
			t.Errorf("case %+v: AuthorizeExec() for a cluster operator = %v, want nil", c, err)
		}
	}
}

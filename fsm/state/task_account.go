package state

import (
	"cmp"

	pb "llmos/proto/llmos/v1"
)

// TaskReader looks up a task with its job and its node. State and Txn both implement TaskReader.
type TaskReader interface {
	Task(id string) *pb.Task
	Job(id string) *pb.Job
	Node(id string) *pb.Node
}

// A TaskAccount is the Unix account that a task runs as.
type TaskAccount struct {
	Named       string // the user field of the task's role; can be empty
	NodeDefault string // the default user of the task's node
}

// AccountOfTask returns the Unix account of a task. A node that reports no default user is assumed to
// use root.
func AccountOfTask(r TaskReader, task *pb.Task) TaskAccount {
	node := r.Node(task.GetNodeId())
	account := TaskAccount{NodeDefault: cmp.Or(node.GetTaskUser(), task.GetDefaultUser(), RootAccount)}
	for _, role := range r.Job(task.GetJobId()).GetSpec().GetRoles() {
		if role.Name == task.Role {
			account.Named = role.User
		}
	}
	return account
}

// Name returns the name of the account.
func (a TaskAccount) Name() string { return cmp.Or(a.Named, a.NodeDefault) }

// Is reports whether a role with the given user field would run as this account on the task's node.
func (a TaskAccount) Is(user string) bool {
	return IsSameAccount(a.Name(), cmp.Or(user, a.NodeDefault))
}

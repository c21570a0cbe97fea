package state

import (
	"iter"

	pb "llmos/proto/llmos/v1"
)

// Task returns the task with the given ID, or nil.
func (s *State) Task(id string) *pb.Task {
	key, ok := taskIDKey(id)
	if !ok {
		return nil
	}
	return lookupRecord(s.tasks, key)
}

// JobTasks iterates over the tasks of an attempt in rank order.
func (s *State) JobTasks(jobID string, epoch uint64) iter.Seq[*pb.Task] {
	return s.tasks.recordsWithPrefix(attemptKey(jobID, epoch))
}

// NodeTasks iterates over the tasks that hold an allocation on a node. This includes assigned
// tasks, running tasks, and lost tasks whose end the node has not yet confirmed.
func (s *State) NodeTasks(nodeID string) iter.Seq[*pb.Task] {
	return valuesWithPrefix(s.nodeTasks.Root(), nulTerminatedKey(nodeID))
}

// Task returns the task with the given ID, or nil.
func (t *Txn) Task(id string) *pb.Task {
	key, ok := taskIDKey(id)
	if !ok {
		return nil
	}
	return t.tasks.record(key)
}

// JobTasks returns the tasks of an attempt in rank order.
func (t *Txn) JobTasks(jobID string, epoch uint64) (tasks []*pb.Task) {
	for r := range valuesWithPrefix(t.tasks.Root(), attemptKey(jobID, epoch)) {
		tasks = append(tasks, r.rec)
	}
	return tasks
}

// NodeTasks returns the tasks that hold an allocation on a node.
func (t *Txn) NodeTasks(nodeID string) []*pb.Task {
	return t.nodeTasks.ValuesWithPrefix(nulTerminatedKey(nodeID), -1)
}

// PutTask creates or updates a task. It rejects an illegal state transition. The attempt of a new
// task must already be stored.
func (t *Txn) PutTask(k *pb.Task) *pb.Fault {
	key := taskKey(k.JobId, k.Epoch, k.Rank)
	old := t.tasks.record(key)
	if f := checkTransition(taskTransitions, "task", k.Id, old.GetState(), k.State); f != nil {
		return f
	}
	if old.GetDesired() == pb.TaskDesired_TASK_DESIRED_STOP && k.Desired != pb.TaskDesired_TASK_DESIRED_STOP {
		return internalError("cannot change the desired state of task %s from stop back to run", k.Id)
	}
	k.ModifyIndex = t.index
	t.tasks.putRecord(key, k)
	t.updateTaskCounts(old, k)
	if old.GetReady() != k.Ready {
		t.probedJobs = append(t.probedJobs, k.JobId)
	}
	if _, held := t.allocations.Get(key); held {
		t.nodeTasks.Put(nodeTaskKey(k.NodeId, key), k)
	}
	t.markJobChanged(k.JobId)
	return nil
}

func (t *Txn) updateTaskCounts(old, k *pb.Task) {
	if old != nil && old.State == k.State {
		return
	}
	key := attemptKey(k.JobId, k.Epoch)
	n, ok := t.taskCounts.Get(key)
	if !ok {
		return
	}
	if IsTaskLive(k.State) && !IsTaskLive(old.GetState()) {
		n.live++
	}
	if !IsTaskLive(k.State) && IsTaskLive(old.GetState()) {
		n.live--
	}
	switch {
	case k.State == pb.TaskState_TASK_STATE_RUNNING:
		n.running++
	case old.GetState() == pb.TaskState_TASK_STATE_RUNNING:
		n.running--
	}
	if k.State == pb.TaskState_TASK_STATE_SUCCEEDED {
		n.succeeded++
	}
	t.taskCounts.Put(key, n)
}

func nodeTaskKey(nodeID string, taskKey []byte) []byte {
	return append(nulTerminatedKey(nodeID), taskKey...)
}

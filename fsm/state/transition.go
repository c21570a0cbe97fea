package state

import (
	"fmt"
	"slices"
	"strings"

	pb "llmos/proto/llmos/v1"
)

// stateEnum is a lifecycle enum such as pb.JobState or pb.TaskState.
type stateEnum interface {
	comparable
	String() string
}

func checkTransition[S stateEnum](table map[S][]S, what, id string, from, to S) *pb.Fault {
	if IsLegalTransition(table, from, to) {
		return nil
	}
	return internalError("%s %s cannot change state from %s to %s", what, id, EnumText(from), EnumText(to))
}

// EnumText returns the lowercase name of an enum value without its prefix, such as "running".
func EnumText(s fmt.Stringer) string {
	name := s.String()
	for _, part := range []string{"_STATE_", "_HEALTH_", "_DESIRED_", "_ROLE_"} {
		if _, word, ok := strings.Cut(name, part); ok {
			return strings.ToLower(word)
		}
	}
	return name
}

// IsJobFinished reports whether s is a terminal job state.
func IsJobFinished(s pb.JobState) bool {
	return s == pb.JobState_JOB_STATE_SUCCEEDED || s == pb.JobState_JOB_STATE_FAILED || s == pb.JobState_JOB_STATE_CANCELLED
}

// IsTaskLive reports whether s is ASSIGNED or RUNNING.
func IsTaskLive(s pb.TaskState) bool {
	return s == pb.TaskState_TASK_STATE_ASSIGNED || s == pb.TaskState_TASK_STATE_RUNNING
}

// IsTaskTerminal reports whether s is a terminal task state. LOST is terminal, because an attempt
// does not wait for a lost task.
func IsTaskTerminal(s pb.TaskState) bool {
	switch s {
	case pb.TaskState_TASK_STATE_SUCCEEDED, pb.TaskState_TASK_STATE_FAILED, pb.TaskState_TASK_STATE_STOPPED,
		pb.TaskState_TASK_STATE_LOST:
		return true
	}
	return false
}

// The tables below list the legal state transitions, which the Put methods enforce. A new record
// must start in a state listed under UNSPECIFIED, and a record may always be rewritten in its
// current state. States only move forward, except for a requeued job and a node that reconnects.
// Parent jobs are never placed, so array jobs and services start as RUNNING and cron jobs start as
// SCHEDULED.

// jobTransitions maps each job state to its legal successors.
var jobTransitions = map[pb.JobState][]pb.JobState{
	pb.JobState_JOB_STATE_UNSPECIFIED: {pb.JobState_JOB_STATE_PENDING, pb.JobState_JOB_STATE_RUNNING, pb.JobState_JOB_STATE_SCHEDULED},
	pb.JobState_JOB_STATE_PENDING:     {pb.JobState_JOB_STATE_RUNNING, pb.JobState_JOB_STATE_CANCELLED, pb.JobState_JOB_STATE_FAILED},
	pb.JobState_JOB_STATE_SCHEDULED:   {pb.JobState_JOB_STATE_CANCELLED, pb.JobState_JOB_STATE_FAILED},
	pb.JobState_JOB_STATE_RUNNING: {pb.JobState_JOB_STATE_PENDING, pb.JobState_JOB_STATE_STOPPING,
		pb.JobState_JOB_STATE_SUCCEEDED, pb.JobState_JOB_STATE_FAILED},
	pb.JobState_JOB_STATE_STOPPING: {pb.JobState_JOB_STATE_SUCCEEDED, pb.JobState_JOB_STATE_CANCELLED, pb.JobState_JOB_STATE_FAILED},
}

// attemptTransitions maps each attempt state to its legal successors.
var attemptTransitions = map[pb.AttemptState][]pb.AttemptState{
	pb.AttemptState_ATTEMPT_STATE_UNSPECIFIED: {pb.AttemptState_ATTEMPT_STATE_LIVE},
	pb.AttemptState_ATTEMPT_STATE_LIVE:        {pb.AttemptState_ATTEMPT_STATE_ENDING, pb.AttemptState_ATTEMPT_STATE_ENDED},
	pb.AttemptState_ATTEMPT_STATE_ENDING:      {pb.AttemptState_ATTEMPT_STATE_ENDED},
}

// taskTransitions maps each task state to its legal successors.
var taskTransitions = map[pb.TaskState][]pb.TaskState{
	pb.TaskState_TASK_STATE_UNSPECIFIED: {pb.TaskState_TASK_STATE_ASSIGNED},
	pb.TaskState_TASK_STATE_ASSIGNED: {pb.TaskState_TASK_STATE_RUNNING, pb.TaskState_TASK_STATE_SUCCEEDED,
		pb.TaskState_TASK_STATE_FAILED, pb.TaskState_TASK_STATE_STOPPED, pb.TaskState_TASK_STATE_LOST},
	pb.TaskState_TASK_STATE_RUNNING: {pb.TaskState_TASK_STATE_SUCCEEDED, pb.TaskState_TASK_STATE_FAILED,
		pb.TaskState_TASK_STATE_STOPPED, pb.TaskState_TASK_STATE_LOST},
}

// nodeTransitions maps each node state to its legal successors.
var nodeTransitions = map[pb.NodeState][]pb.NodeState{
	pb.NodeState_NODE_STATE_UNSPECIFIED: {pb.NodeState_NODE_STATE_READY},
	pb.NodeState_NODE_STATE_READY:       {pb.NodeState_NODE_STATE_SILENT, pb.NodeState_NODE_STATE_LOST},
	pb.NodeState_NODE_STATE_SILENT:      {pb.NodeState_NODE_STATE_READY, pb.NodeState_NODE_STATE_LOST},
	pb.NodeState_NODE_STATE_LOST:        {pb.NodeState_NODE_STATE_READY},
}

// IsLegalTransition reports whether table allows moving from one state to another. Staying in the
// same state is legal, except in the zero state.
func IsLegalTransition[S comparable](table map[S][]S, from, to S) bool {
	var none S
	return from == to && from != none || slices.Contains(table[from], to)
}

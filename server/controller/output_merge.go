package controller

import (
	"slices"

	"llmos/fsm/state"
	"llmos/fsm/stateversion"
	pb "llmos/proto/llmos/v1"
)

// This file coordinates merged outputs. Each task stores its files as a part. When the role's other tasks
// have succeeded, the first task receives the list of their parts, and publishes the output.

// mergePhase is the progress of the tasks for which a role's first task waits.
type mergePhase int

const (
	mergeNone mergePhase = iota // the task merges nothing, or another task has not succeeded
	mergeWaiting
	mergeReady
)

// findMergePhase returns the phase for a task whose role has merged outputs.
func (c *Controller) findMergePhase(first *pb.Task) mergePhase {
	phase := mergeNone
	for t := range c.st.JobTasks(first.JobId, first.Epoch) {
		switch {
		case t.Role != first.Role:
		case t.State != pb.TaskState_TASK_STATE_SUCCEEDED && !state.IsTaskLive(t.State):
			return mergeNone
		case t.Index == 0:
		case state.IsTaskLive(t.State):
			phase = mergeWaiting
		case phase == mergeNone:
			phase = mergeReady
		}
	}
	return phase
}

// assignOutputMerge completes an assignment that has its outputs.
func (c *Controller) assignOutputMerge(k *agentTask, a *pb.Assignment, job *pb.Job) {
	k.sentMerge = mergeNone
	if a.SpareOf != "" || !c.st.Supports(stateversion.CompleteOutputs) || !slices.ContainsFunc(a.Role.GetOutputs(), state.MergesRanks) {
		return
	}
	for _, out := range state.PartOutputs(job, a.Task) {
		part := &pb.OutputSpec{Artifact: state.OutputPartArtifact(job, a.Task, out), Path: out.Path, Completes: out.Completes}
		a.OutputParts = append(a.OutputParts, part)
	}
	if a.Task.Index == 0 {
		k.sentMerge = c.findMergePhase(a.Task)
	}
	switch k.sentMerge {
	case mergeWaiting:
		a.OutputMerge = &pb.OutputMerge{}
		if a.Task.Desired == pb.TaskDesired_TASK_DESIRED_STOP && !slices.Contains(c.stoppedMergers, a.Task.Id) {
			c.stoppedMergers = append(c.stoppedMergers, a.Task.Id)
		}
	case mergeReady:
		a.OutputMerge = &pb.OutputMerge{Ready: true, Parts: c.listOutputParts(job, a.Task)}
	}
}

func (c *Controller) listOutputParts(job *pb.Job, first *pb.Task) (parts []*pb.OutputPart) {
	for t := range c.st.JobTasks(job.Id, first.Epoch) {
		for _, out := range state.PartOutputs(job, t) {
			artifact := c.st.Artifact(state.OutputPartArtifact(job, t, out))
			if t.Role != first.Role || artifact == nil { // a task without new files has no part
				continue
			}
			content := c.planner.VersionHolding(&pb.ArtifactRef{Name: artifact.Name, Version: artifact.Newest}, first.NodeId)
			name := state.OutputArtifactName(out, job.ArrayIndex, 0)
			parts = append(parts, &pb.OutputPart{Artifact: name, Rank: t.Rank, Content: content})
		}
	}
	return parts
}

// hasNewMergePhase reports whether a task waits for a phase that has been reached.
func (c *Controller) hasNewMergePhase(k *agentTask, t *pb.Task) bool {
	return k.sentMerge == mergeWaiting && c.findMergePhase(t) != mergeWaiting
}

// wakeOutputMergers schedules a check of the tasks that wait for parts. The check starts once the state has
// reached index.
func (c *Controller) wakeOutputMergers(reports []*pb.TaskReport, index uint64) {
	for _, r := range reports {
		t := c.st.Task(r.TaskId)
		if t.GetIndex() == 0 || !state.IsTaskTerminal(r.State) {
			continue
		}
		first := c.st.Task(state.TaskID(t.JobId, t.Epoch, t.Rank-t.Index))
		if s := c.sessions[first.GetNodeId()]; s != nil && s.tasks[first.Id] != nil && s.tasks[first.Id].sentMerge == mergeWaiting {
			c.markSessionDirty(s)
			s.minStateIndex = max(s.minStateIndex, index)
		}
	}
}

// wakeStoppedMergers schedules a check of the stopped tasks whose wait for parts is over. In an ending attempt, the
// loss of a task causes no report, and may change neither the job nor the attempt.
func (c *Controller) wakeStoppedMergers() {
	c.stoppedMergers = slices.DeleteFunc(c.stoppedMergers, func(id string) bool {
		t := c.st.Task(id)
		if t != nil && c.findMergePhase(t) == mergeWaiting {
			return false
		}
		if s := c.sessions[t.GetNodeId()]; s != nil {
			c.markSessionDirty(s)
		}
		return true
	})
}

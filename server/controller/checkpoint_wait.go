package controller

import (
	"fmt"
	"slices"
	"time"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/humanize"
)

// maxCheckpointWait is the longest time that a job waits for an unreachable node that holds the
// only replica of its newest checkpoint.
const maxCheckpointWait = 30 * time.Minute

// checkpointWait describes a pending job's wait for an unreachable node that holds the only replica
// of its newest checkpoint.
type checkpointWait struct {
	node     *pb.Node
	step     int64
	fallback *state.SavedStep // step to resume from after the wait; nil means start from scratch
	untilMS  int64
}

// checkpointWaitFor returns a checkpointWait if a job should stay pending because its newest
// checkpoint is only on unreachable nodes, and nil otherwise. The job waits as long as redoing the
// work since the fallback step would take. The job does not wait again for a checkpoint that a
// later attempt has already skipped.
func (c *Controller) checkpointWaitFor(j *pb.Job) *checkpointWait {
	last := c.st.Attempt(j.Id, j.Epoch)
	if last == nil || j.Spec.Resume != nil || !c.st.HasCheckpoints() {
		return nil
	}
	steps := c.st.SavedSteps(j.Id)
	newest := state.NewestUsableStep(steps)
	if newest == nil || newest.IsReachable(c.st.Node) {
		return nil
	}
	if !state.IsNewerThanStored(newest, j.Store.GetNewest()) && j.Store.Error == "" {
		return nil // the job loads the checkpoint from its store
	}
	if last.Epoch > newest.Epoch && !newest.Is(last.GetResume()) {
		return nil
	}
	w := &checkpointWait{step: newest.Step}
	for _, part := range newest.RequiredCheckpoints() {
		if slices.ContainsFunc(part.NodeIds, func(id string) bool { return c.st.Node(id).GetState() == pb.NodeState_NODE_STATE_READY }) {
			continue
		}
		at := slices.IndexFunc(part.NodeIds, func(id string) bool { return c.st.Node(id) != nil })
		if at < 0 {
			return nil // all holders were removed from the cluster
		}
		if w.node == nil {
			w.node = c.st.Node(part.NodeIds[at])
		}
	}
	since := j.StartedMs
	for i := range steps {
		if steps[i].Usable && steps[i].IsReachable(c.st.Node) {
			w.fallback, since = &steps[i], steps[i].RegisteredMS()
			break
		}
	}
	if saver := c.st.Attempt(j.Id, newest.Epoch); w.fallback != nil && saver.GetResume().GetStep() == w.fallback.Step {
		// Exclude time before the attempt that saved the newest step.
		since = max(since, saver.GetPlacedMs())
	}
	w.untilMS = max(j.ReadyMs, last.EndedMs) + min(max(newest.RegisteredMS()-since, 0), maxCheckpointWait.Milliseconds())
	// A checkpoint in the memory of a failed host is probably lost. The job's memory checkpoint
	// interval states how much work the job can afford to lose.
	if w.untilMS <= c.wallClockMS() || newest.RegisteredMS()-since < 2*j.Spec.GetCheckpoint().GetMemoryEveryMs() {
		return nil
	}
	return w
}

func (w *checkpointWait) explain(nowMS int64) *pb.Explanation {
	otherwise := "the job restarts from the beginning"
	if w.fallback != nil {
		otherwise = fmt.Sprintf("the job resumes from step %d", w.fallback.Step)
	}
	left := (time.Duration(w.untilMS-nowMS) * time.Millisecond).Round(time.Second)
	return &pb.Explanation{Reason: fmt.Sprintf("waiting for unreachable node %s, which has the only copy of checkpoint %d", w.node.Name, w.step),
		Remedy: fmt.Sprintf("%s in %s unless the node reconnects; to abandon the checkpoint and continue now, run: llmos nodes rm %s --force", otherwise, left, w.node.Name), ExpectedStartMs: w.untilMS}
}

// explainUnreachableResume returns why a job that must resume cannot be placed now, or nil.
func (c *Controller) explainUnreachableResume(j *pb.Job) *pb.Explanation {
	if j.Spec.Resume == nil || j.Store.GetNewest() != nil {
		return nil
	}
	steps := c.st.SavedSteps(j.Id)
	newest := state.NewestUsableStep(steps)
	canResume := func(s state.SavedStep) bool { return s.Usable && s.IsReachable(c.st.Node) }
	if newest == nil || slices.ContainsFunc(steps, canResume) {
		return nil
	}
	var names []string
	for _, part := range newest.RequiredCheckpoints() {
		for _, id := range part.NodeIds {
			if n := c.st.Node(id); n != nil && n.State != pb.NodeState_NODE_STATE_READY && !slices.Contains(names, n.Name) {
				names = append(names, n.Name)
			}
		}
	}
	return &pb.Explanation{Reason: fmt.Sprintf("no reachable node has the checkpoint that job %s resumes from", j.Id),
		Remedy: "reconnect a node with a copy: " + humanize.TruncatedList(names, maxBlockersShown)}
}

// hasLostResumePoint reports whether a pending job must start from a checkpoint that no longer exists.
func hasLostResumePoint(j *pb.Job) bool {
	mustResume := j.Spec.GetResume() != nil && j.Spec.Array == nil && j.Spec.Service == nil
	return mustResume && j.State == pb.JobState_JOB_STATE_PENDING && j.SavedMs == 0 && j.Store.GetNewest() == nil
}

// checkResumePoint fails a job that could never start. The job would otherwise keep preempting other
// jobs and renting pool hosts. The nodes of a restored cluster can still report a copy.
func (t *timerScan) checkResumePoint(j *pb.Job) {
	st := t.c.st
	if !hasLostResumePoint(j) || st.Cluster().GetPaused() || !t.isDue(t.nowMS) {
		return
	}
	reason := fmt.Sprintf("the checkpoint of job %s at step %d is lost or unusable", j.Spec.Resume.Job, j.Spec.Resume.Step)
	stop := &pb.StopJob{JobId: j.Id, ServiceFailed: true, Reason: reason}
	t.commands = append(t.commands, &pb.Command{Op: &pb.Command_StopJob{StopJob: stop}})
}

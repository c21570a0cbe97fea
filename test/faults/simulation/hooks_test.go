//go:build !race

package simulation

import (
	"fmt"
	"maps"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
)

// This file models a prolog, and checks that a job whose prolog fails on every node drains a limited
// number of nodes and is then held.

const (
	// failingPrologLabel makes the prolog fail. Its value is unique to one submission, and is the
	// message of the failure.
	failingPrologLabel = "failing-prolog"
	prologFailureTime  = 10 * time.Second
)

func failsProlog(j *pb.Job) bool { return j.GetSpec().GetLabels()[failingPrologLabel] != "" }

func (u *users) submitJobWithFailingProlog() {
	if u.hasBacklog() {
		return
	}
	w := u.c.World
	shape := Pick(w, "count: 1", "count: 3, resources: {gpus: 1}", "array: 6, resources: {gpus: 1}")
	u.submit("ada", "broken", fmt.Sprintf("labels: {%s: p%d}, %s", failingPrologLabel, w.Rand.Int32(), shape))
}

// prologModel has the unexpired prolog failures of a node, with one failure for each job key.
type prologModel struct{ failures []*pb.HookFailure }

func (m *prologModel) reports() (reports []*pb.HookFailure) {
	for _, f := range m.failures {
		reports = append(reports, proto.CloneOf(f))
	}
	return reports
}

func (n *node) expirePrologFailures() {
	count := len(n.prolog.failures)
	n.prolog.failures = slices.DeleteFunc(n.prolog.failures, func(f *pb.HookFailure) bool {
		return time.Since(time.UnixMilli(f.FailedMs)) >= prologFailureTime
	})
	if len(n.prolog.failures) < count {
		n.agent.ReportInventory()
	}
}

// passesProlog runs the prolog once, and ends the task after a failure. As the agent does, the node
// rejects a task that was placed before the servers learned of a failure.
func (t *task) passesProlog() bool {
	if t.prologDone {
		return true
	}
	n := t.n
	context := t.Assignment.Hooks
	isBlocking := func(f *pb.HookFailure) bool { return !slices.Contains(context.GetOverLimit(), f.JobKey) }
	switch {
	case slices.ContainsFunc(n.prolog.failures, isBlocking):
	case failsProlog(t.job()):
		n.c.Logf("prolog-failed %s %s", t.id(), n.id)
		failure := &pb.HookFailure{Hook: pb.Hook_HOOK_PROLOG, Message: t.job().Spec.Labels[failingPrologLabel],
			JobKey: context.GetJobKey(), TaskId: t.id(), FailedMs: time.Now().UnixMilli()}
		n.prolog.failures = slices.DeleteFunc(n.prolog.failures, func(f *pb.HookFailure) bool { return f.JobKey == failure.JobKey })
		n.prolog.failures = append(n.prolog.failures, failure)
		n.agent.ReportInventory()
	default:
		t.prologDone = true
		return true
	}
	n.c.promises.moves.excuse()
	t.end(&pb.TaskReport{State: pb.TaskState_TASK_STATE_FAILED, ExitCode: 125, Blameless: true, Reason: "the prolog failed"})
	return false
}

// hookLimits follows the jobs with a failing prolog that were submitted since the last restore.
type hookLimits struct {
	c            *cluster
	drainPercent int
	jobs         map[string]*failingJob // by label
}

type failingJob struct {
	id      string
	limit   int             // the highest limit since the submission
	failed  map[string]bool // IDs of the nodes whose failure the servers have recorded
	drained map[string]bool // IDs of the nodes that the job has drained
}

func newHookLimits(c *cluster) hookLimits {
	return hookLimits{c: c, drainPercent: Pick(c.World, 20, 50), jobs: map[string]*failingJob{}}
}

func (h *hookLimits) checkEntry(before *state.State) {
	st := h.c.State()
	for change := range st.DiffUnfinishedJobs(before) {
		job := change.New
		if change.Old == nil && failsProlog(job) && job.Parent == "" {
			h.jobs[job.Spec.Labels[failingPrologLabel]] = &failingJob{id: job.Id, failed: map[string]bool{}, drained: map[string]bool{}}
		}
		if job != nil && change.Old.GetHookHold() != "" && job.Epoch > change.Old.Epoch {
			h.c.Failf("the held job %s has started an attempt", job.Id)
		}
		if job.GetHookHold() != "" && !failsProlog(job) {
			h.c.Failf("job %s is held for the prolog of another job", job.Id)
		}
	}
	for _, label := range slices.Sorted(maps.Keys(h.jobs)) {
		h.checkJob(before, label, h.jobs[label])
	}
}

func (h *hookLimits) checkJob(before *state.State, label string, f *failingJob) {
	c := h.c
	st := c.State()
	job := st.Job(f.id)
	if job == nil || state.IsJobFinished(job.State) {
		delete(h.jobs, label)
		return
	}
	nodes := slices.Collect(st.Nodes())
	f.limit = max(f.limit, len(nodes)*h.drainPercent/100, 1)
	for _, n := range nodes {
		if slices.ContainsFunc(n.HookFailures, func(failure *pb.HookFailure) bool { return failure.Message == label }) {
			f.failed[n.Id] = true
		}
		if n.Drain.GetForHook() && n.Drain.Reason == label {
			f.drained[n.Id] = true
		}
	}
	if len(f.drained) > f.limit {
		c.Failf("job %s has drained the nodes %q, but its limit is %d", f.id, slices.Sorted(maps.Keys(f.drained)), f.limit)
	}
	if len(f.failed) > f.limit && !job.Held && !job.StopRequested {
		c.Failf("the prolog of job %s has failed on %q, but the job is not held", f.id, slices.Sorted(maps.Keys(f.failed)))
	}
	if job.Held && !before.Job(f.id).GetHeld() {
		c.Logf("held-for-prolog %s", f.id)
	}
}

//go:build !race

package simulation

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
)

// This file models a prolog that fails for one job or on one node. It checks that a rejected job
// drains few nodes, and that a faulty node does not get a healthy job held.

const (
	// failingPrologLabel makes the prolog fail. Its value is unique to one submission, and is the
	// message of the failure.
	failingPrologLabel = "failing-prolog"
	prologFailureTime  = 10 * time.Second
	// prologRetryTime is the shortest time after which a job may return to the node of a failure.
	prologRetryTime    = 15 * time.Second
	maxPrologRetryTime = 5 * time.Minute
	// prologPatience is the time after which a user stops a rejected job that is not held.
	prologPatience = 3 * time.Minute
)

func failsProlog(j *pb.Job) bool { return j.GetSpec().GetLabels()[failingPrologLabel] != "" }

func (u *users) submitJobWithFailingProlog() {
	if u.hasBacklog() {
		return
	}
	w := u.c.World
	shape := Pick(w, "count: 1", "count: 3, resources: {gpus: 1}", "array: 6, resources: {gpus: 1}", `cron: "@every 60s"`)
	if w.OneIn(3) { // only one node is suitable
		shape = Pick(w, "count: 1", "count: 2", "array: 3") + ", resources: {gpus: 1}, where: node = " + Pick(w, u.c.nodes...).id
	}
	u.submit("ada", "broken", fmt.Sprintf("labels: {%s: p%d}, %s", failingPrologLabel, w.Rand.Int32(), shape))
}

// givesUpOnProlog reports whether the owner of a job is ready to stop it because of its prolog.
func (c *cluster) givesUpOnProlog(job *pb.Job) bool {
	if parent := c.State().Job(job.Parent); parent != nil && parent.Spec.Cron == nil {
		return false // the job stops with its parent
	}
	return job.HookHold != "" || failsProlog(job) && time.Since(time.UnixMilli(job.SubmittedMs)) > prologPatience
}

// breakProlog makes the prolog fail for every job on n, and often on a second node.
func breakProlog(c *cluster, n *node) func() {
	other := Pick(c.World, c.nodes...)
	n.prolog.faults++
	other.prolog.faults++
	n.prolog.outages++
	other.prolog.outages++
	return func() {
		n.prolog.faults--
		other.prolog.faults--
	}
}

// prologModel has the unexpired prolog failures of a node, with one failure for each job key.
type prologModel struct {
	failures   []*pb.HookFailure
	faults     int      // number of active faults that fail every job
	outages    int      // number of such faults so far
	failedKeys []string // the job key of every failure so far
	// excludesOwnerUntil is the latest end of the node's exclusion for a job in ownerQueue.
	excludesOwnerUntil time.Duration
}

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
	case failsProlog(t.job()) || n.prolog.faults > 0:
		n.prolog.failedKeys = append(n.prolog.failedKeys, context.GetJobKey())
		if t.job() != nil && isOwnerJob(t.job()) {
			n.prolog.excludesOwnerUntil = n.c.Now() + maxPrologRetryTime
		}
		message := cmp.Or(t.job().GetSpec().GetLabels()[failingPrologLabel], "the node is faulty")
		n.c.Logf("prolog-failed %s %s", t.id(), n.id)
		failure := &pb.HookFailure{Hook: pb.Hook_HOOK_PROLOG, Message: message,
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
	limit   int              // the highest limit since the submission
	failed  map[string]int64 // by node ID: when the servers recorded the latest failure
	drained map[string]bool  // IDs of the nodes that the job has drained
}

func newHookLimits(c *cluster) hookLimits {
	return hookLimits{c: c, drainPercent: Pick(c.World, 20, 50), jobs: map[string]*failingJob{}}
}

func (h *hookLimits) checkEntry(before *state.State) {
	st := h.c.State()
	for change := range st.DiffUnfinishedJobs(before) {
		job := change.New
		if change.Old == nil && failsProlog(job) && job.Parent == "" {
			h.jobs[job.Spec.Labels[failingPrologLabel]] = &failingJob{id: job.Id, failed: map[string]int64{}, drained: map[string]bool{}}
		}
		if job != nil && change.Old.GetHookHold() != "" && job.Epoch > change.Old.Epoch {
			h.c.Failf("the held job %s has started an attempt", job.Id)
		}
		if job.GetHookHold() != "" && change.Old.GetHookHold() == "" && state.HookRoot(st.Job, job) == job {
			h.checkHold(before, job)
		}
		if failsProlog(job) && job.Epoch > change.Old.GetEpoch() {
			h.checkPlacement(job)
		}
	}
	for _, label := range slices.Sorted(maps.Keys(h.jobs)) {
		h.checkJob(before, label, h.jobs[label])
	}
}

// checkHold requires that a held job has failed on every node, or three times on one node.
func (h *hookLimits) checkHold(before *state.State, job *pb.Job) {
	key := state.HookJobKey(job)
	var untried []string
	for _, n := range h.c.nodes {
		failures := 0
		for _, failed := range n.prolog.failedKeys {
			if failed == key {
				failures++
			}
		}
		if failures >= 3 && (failsProlog(job) || n.prolog.outages >= 3) {
			return
		}
		if failures == 0 && before.Node(n.id) != nil && h.c.State().Node(n.id) != nil {
			untried = append(untried, n.id)
		}
	}
	if len(untried) > 0 {
		h.c.Failf("job %s is held, but its prolog has not failed on %q", job.Id, untried)
	}
}

// checkPlacement requires that a job leaves the node of a failure to other jobs for a while.
func (h *hookLimits) checkPlacement(job *pb.Job) {
	st := h.c.State()
	f := h.jobs[job.Spec.Labels[failingPrologLabel]]
	if f == nil {
		return
	}
	for task := range st.JobTasks(job.Id, job.Epoch) {
		// An earlier placement can come from a plan that predates the failure.
		since := time.Duration(st.TimeMS()-f.failed[task.NodeId]) * time.Millisecond
		if since >= prologFailureTime && since < prologRetryTime {
			h.c.Failf("job %s has returned to node %s only %s after its prolog failed there", job.Id, task.NodeId, since)
		}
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
	key := state.HookJobKey(job)
	hasNewFailure := false
	for _, n := range nodes {
		old := state.FindHookFailure(before.Node(n.Id), key)
		if failure := state.FindHookFailure(n, key); failure.GetFailedMs() > old.GetFailedMs() {
			if old == nil && f.drained[n.Id] && !failure.OverLimit {
				c.Failf("job %s has drained node %s again", f.id, n.Id)
			}
			f.failed[n.Id] = st.TimeMS()
			hasNewFailure = true
		}
		if n.Drain.GetForHook() && n.HookFailure.GetJobKey() == key {
			f.drained[n.Id] = true
		}
	}
	if len(f.drained) > f.limit {
		c.Failf("job %s has drained the nodes %q, but its limit is %d", f.id, slices.Sorted(maps.Keys(f.drained)), f.limit)
	}
	hasUntriedNode := slices.ContainsFunc(nodes, func(n *pb.Node) bool { return f.failed[n.Id] == 0 })
	// The first success after an outage releases the job, even in the entry of its hold.
	endsOutage := slices.ContainsFunc(nodes, func(n *pb.Node) bool { return n.PrologHistory.GetPassedMs() == st.TimeMS() })
	if hasNewFailure && !hasUntriedNode && !endsOutage && len(f.failed) > f.limit && !job.Held && !job.StopRequested {
		c.Failf("the prolog of job %s has failed on %q, but the job is not held", f.id, slices.Sorted(maps.Keys(f.failed)))
	}
	if job.Held && !before.Job(f.id).GetHeld() {
		c.Logf("held-for-prolog %s", f.id)
	}
}

package agent

import (
	"cmp"
	"context"
	"slices"
	"time"

	"llmos/agent/exec"
	"llmos/agent/exec/starterror"
	"llmos/agent/hooks"
	"llmos/agent/journal"
	"llmos/agent/nodestatus"
	"llmos/agent/reconcile"
	pb "llmos/proto/llmos/v1"
)

// This file runs the site's prolog and epilog as stages of a task. A task does not end until its
// epilog has run, so no other task can use its devices in the meantime.

// hookNoticeDelay is how long a hook can run before users see that their task is waiting for it.
const hookNoticeDelay = 3 * time.Second

// newHookManager creates the manager of the site's hooks, which reports its failures in node.
func newHookManager(cfg Config, h *dataDir, j *journal.Journal, node *nodestatus.NodeRecord) *hooks.Manager {
	node.Update(func(n *pb.Node) {
		n.CanReboot = cfg.Hooks.Reboot != ""
		n.HasTaskHooks = cfg.Hooks.Prolog != "" || cfg.Hooks.Epilog != ""
	})
	journaled, _ := j.Assignments()
	return hooks.New(hooks.Options{Config: cfg.Hooks, NodeID: h.id.MemberID, NodeName: cfg.Name, DataDir: h.Dir, Log: cfg.Log,
		IsJournaled: func(id string) bool {
			return slices.ContainsFunc(journaled, func(a *pb.Assignment) bool { return a.GetTask().GetId() == id })
		},
		Report: func(all []*pb.HookFailure) {
			node.Update(func(n *pb.Node) {
				n.HookFailure = hooks.Summary(all)
				n.HookFailures = all
			})
		}})
}

// announceToHooks announces the tasks that are about to run the start stages.
func (sup *supervisor) announceToHooks(actions []reconcile.Action) {
	for _, a := range actions {
		if a.Kind == reconcile.Start && a.ReuseFrom == "" {
			sup.runner.hooks.ExpectTask(a.TaskID, hooks.AttemptKey(a.Assignment.GetTask()))
		}
	}
}

// hookSiblings returns the tasks that share the prolog and the epilog with a, including a, in rank
// order. It returns nil if each task has its own hooks.
func (sup *supervisor) hookSiblings(a *pb.Assignment) (siblings []*pb.Assignment) {
	if m := sup.runner.hooks; !m.HasTaskHooks() || !m.PerJob {
		return nil
	}
	for _, other := range sup.desired {
		if other.GetTask().GetJobId() == a.GetTask().GetJobId() && other.GetTask().GetEpoch() == a.GetTask().GetEpoch() {
			siblings = append(siblings, other)
		}
	}
	slices.SortFunc(siblings, func(x, y *pb.Assignment) int { return cmp.Compare(x.GetTask().GetRank(), y.GetTask().GetRank()) })
	return siblings
}

// runProlog follows the self-tests, because a prolog may check that the task's devices are idle.
func (s *taskStart) runProlog(ctx context.Context) error {
	if !s.hooks.HasTaskHooks() {
		return nil
	}
	defer s.reportIfSlow(s.taskID(), hookNoticeDelay, "running the prolog on node "+s.site.NodeName)()
	return starterror.Wrap(starterror.Node, false, s.hooks.RunProlog(ctx, hooks.DescribeTask(s.site, s.assignment, s.hookSiblings)))
}

// runEpilog never changes the exit. A failed epilog only drains the node.
func (e *taskExit) runEpilog(ctx context.Context) { e.runPendingEpilog(ctx, e.taskID(), e.exit) }

// runPendingEpilog runs the epilog of a task that has reached its prolog. If ctx is canceled first,
// the next agent process runs the epilog.
func (r taskRunner) runPendingEpilog(ctx context.Context, id string, e exec.Exit) {
	done := func() {}
	r.hooks.RunEpilog(ctx, id, e, func() {
		r.post(epilogStartedEvent{id})
		done = r.reportIfSlow(id, hookNoticeDelay, "running the epilog on node "+r.site.NodeName)
	})
	done()
}

// epilogStartedEvent reports that a task's processes have exited and that its epilog is running.
type epilogStartedEvent struct{ id string }

func (e epilogStartedEvent) apply(v *supervisor) {
	taskSavingEvent(e).apply(v)
	if t := v.tasks[e.id]; t != nil && t.parked != nil {
		t.killed = true // no task can inherit the parked processes
	}
}

// reportIfSlow shows users the reason for a wait that lasts longer than delay. The caller must call
// done when the wait ends.
func (r taskRunner) reportIfSlow(id string, delay time.Duration, reason string) (done func()) {
	posted := make(chan struct{})
	notice := time.AfterFunc(delay, func() {
		r.post(taskWarningEvent{id, reason})
		close(posted)
	})
	return func() {
		if !notice.Stop() {
			<-posted
			r.post(taskWarningEvent{id, ""})
		}
	}
}

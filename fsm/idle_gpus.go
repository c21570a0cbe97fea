package fsm

import (
	"time"

	"llmos/fsm/state"
	"llmos/fsm/stateversion"
	pb "llmos/proto/llmos/v1"
)

// reportIdleGPUs applies a queue's idle policy to a job. A report about an attempt that no longer
// runs is ignored.
func (a *applier) reportIdleGPUs(c *pb.ReportIdleGpus, r *pb.Result) *pb.Fault {
	job, attempt := a.txn.Job(c.GetJobId()), a.txn.Attempt(c.GetJobId(), c.GetEpoch())
	if !state.CanHaveIdleGPUs(job, attempt) {
		r.Ignored++
		return nil
	}
	now, queue := a.txn.TimeMS(), state.JobQueue(job.Spec)
	idleMS := min(max(c.IdleMs, 0), now-attempt.RunningMs)
	policy := state.RulesForQueue(a.txn, queue).IdleGPUs
	next := state.CopyAttempt(attempt)
	switch policy.Action(attempt, idleMS, now) {
	case state.IdleGPUsStop:
		text := a.txn.Textf("stopped because the job's GPUs were idle for %s; the limit in queue %s is %s", formatIdleTime(idleMS), queue, formatIdleTime(policy.StopAfterMS))
		return a.requestStop(job, newEndCause(pb.EndKind_END_KIND_GPUS_IDLE, truncateText(text)))
	case state.IdleGPUsWarn:
		text := a.txn.Textf("the job's GPUs have been idle for %s", formatIdleTime(idleMS))
		if policy.StopAfterMS > 0 {
			text = a.txn.Textf("%s; the job will be stopped if they stay idle for another %s", text, formatIdleTime(policy.NoticeMS()))
		}
		a.addEvent("job.idle", job.Id, "", "", "%s", text)
		if f := a.notifyJobWarning(job, pb.NotifyEvent_NOTIFY_EVENT_IDLE, pb.EndKind_END_KIND_UNSPECIFIED, text); f != nil {
			return f
		}
		next.IdleWarnedMs, next.IdleSinceMs = now, now-idleMS
	case state.IdleGPUsClearWarning:
		next.IdleWarnedMs, next.IdleSinceMs = 0, 0
	default:
		r.Ignored++
		return nil
	}
	return a.txn.PutAttempt(next)
}

func formatIdleTime(ms int64) string {
	return (time.Duration(ms) * time.Millisecond).Round(time.Second).String()
}

// checkIdleGPUPolicies validates the idle policies in a command. The field is ignored before
// stateversion.IdleGPUs.
func (a *applier) checkIdleGPUPolicies(queues []*pb.Queue) *pb.Fault {
	for _, q := range queues {
		if p := q.GetIdleGpus(); a.txn.Supports(stateversion.IdleGPUs) && (p.GetWarnAfterMs() < 0 || p.GetStopAfterMs() < 0) {
			return withHint(invalidFieldError("queues", "the idle GPU policy of queue %s has a negative duration", truncateText(q.Name)), "use 0 for no limit")
		}
	}
	return nil
}

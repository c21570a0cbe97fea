package probe

import (
	"fmt"
	"strings"
	"time"
)

// minStartupInterval is the initial interval between startup probes. The interval then doubles up
// to the probe's period, so that a fast task is detected quickly and a slow task is not probed
// excessively.
const minStartupInterval = 50 * time.Millisecond

// Result is the outcome of one probe.
type Result struct {
	OK           bool
	Inconclusive bool // the probe could not run through no fault of the task, and is not counted
	Paused       bool // the pause check failed, which makes the task unready at once
	// Describes the failure as a phrase that follows the target, such as "returned status 503".
	Message string
	Addr    string // host:port that an HTTP or TCP probe connected to
}

// Status is the probe status of a task. Only Started and Ready persist across agent restarts.
type Status struct {
	Started       bool   // the startup probe has succeeded
	Ready         bool   // the task can receive requests
	UnreadyReason string // why the task is not ready; empty if it is ready or has not been probed
	FailureReason string // why the task must be ended; empty otherwise
}

// Tracker schedules and evaluates the probes of one task. It is not safe for concurrent use.
type Tracker struct {
	plan      Plan
	status    Status
	startedAt time.Time
	jitter    float64
	due       [numKinds]time.Time
	streaks   [numKinds]resultStreak
}

// resultStreak counts the consecutive successes or failures of one probe.
type resultStreak struct {
	successes, failures int
	sameFailures        int // number of most recent failures with the same message
	lastFailure         Result
}

// NewTracker returns a Tracker for one task. known is the status saved by a previous agent process,
// or the zero Status for a new task. jitter, between 0 and 1, should differ between tasks so that
// their probes are spread over time.
func NewTracker(p Plan, known Status, jitter float64, now time.Time) *Tracker {
	w := &Tracker{plan: p, startedAt: now, jitter: min(max(jitter, 0), 1), status: Status{Started: known.Started, Ready: known.Started && known.Ready}}
	w.due[Startup] = now
	if known.Started {
		w.markStarted(now)
	}
	return w
}

// markStarted marks startup as complete and schedules the first readiness and liveness probes.
func (t *Tracker) markStarted(now time.Time) {
	t.status.Started = true
	t.due[Readiness] = now
	if q := t.plan.Liveness; q != nil {
		t.due[Liveness] = now.Add(t.jitteredDelay(q.Period))
	}
}

// jitteredDelay returns a task-specific delay between half a period and a full period.
func (t *Tracker) jitteredDelay(period time.Duration) time.Duration {
	return time.Duration((0.5 + t.jitter/2) * float64(period))
}

// Status returns the task's current status.
func (t *Tracker) Status() Status { return t.status }

// NextProbe returns the next probe and when it is due. ok is false once the task has failed.
func (t *Tracker) NextProbe() (q Spec, at time.Time, ok bool) {
	switch {
	case t.status.FailureReason != "":
		return q, at, false
	case !t.status.Started:
		return t.plan.Startup, t.due[Startup], true
	}
	next := &t.plan.Readiness
	if t.plan.Liveness != nil && t.due[Liveness].Before(t.due[Readiness]) {
		next = t.plan.Liveness
	}
	if q = *next; q.toleratesBusy && t.status.Ready && t.streaks[Readiness].failures == 0 {
		q.Timeout = busyTimeout
	}
	q.PauseCheck.First = q.PauseCheck.Path != "" && t.status.Ready
	return q, t.due[q.Kind], true
}

// RecordResult records the result of a probe from NextProbe that started at probedAt and finished
// at now.
func (t *Tracker) RecordResult(k Kind, a Result, probedAt, now time.Time) {
	q := t.plan.specFor(k)
	if q == nil || t.status.FailureReason != "" || (k == Startup) == t.status.Started {
		return
	}
	r := &t.streaks[k]
	t.due[k] = probedAt.Add(q.Period)
	if a.Inconclusive {
		if !t.status.Ready {
			t.status.UnreadyReason = q.describeResult(a)
		}
		return
	}
	if r.successes+r.failures == 0 && k == Readiness {
		t.due[k] = probedAt.Add(t.jitteredDelay(q.Period))
	}
	r.add(a)
	switch k {
	case Startup:
		t.evaluateStartup(q, r, a, probedAt, now)
	case Readiness:
		t.evaluateReadiness(q, r, a)
	case Liveness:
		if r.failures >= q.FailureThreshold {
			t.markFailed(q, r, formatRepeatCount(r.failures))
		}
	}
}

func (r *resultStreak) add(a Result) {
	if a.OK {
		*r = resultStreak{successes: min(r.successes+1, 1<<30)}
		return
	}
	if r.failures == 0 || r.lastFailure != a {
		r.sameFailures = 0
	}
	r.successes, r.failures, r.sameFailures, r.lastFailure = 0, min(r.failures+1, 1<<30), min(r.sameFailures+1, 1<<30), a
}

// evaluateStartup updates the status after a startup probe. Startup fails after FailureThreshold
// periods rather than after that many failures, because the early probes are more frequent.
func (t *Tracker) evaluateStartup(q *Spec, r *resultStreak, a Result, probedAt, now time.Time) {
	t.due[Startup] = probedAt.Add(min(max(probedAt.Sub(t.startedAt), minStartupInterval), q.Period))
	timeout := time.Duration(q.FailureThreshold) * q.Period
	switch {
	case r.successes >= q.SuccessThreshold:
		t.markStarted(now)
		t.status.UnreadyReason = ""
		if t.plan.startupIsReadiness { // the same result also counts for readiness
			t.RecordResult(Readiness, a, probedAt, now)
		}
	case now.Sub(t.startedAt) >= timeout && r.failures > 0:
		t.markFailed(q, r, "for "+strings.Replace(timeout.String(), "m0s", "m", 1))
	case r.failures > 0:
		t.status.UnreadyReason = q.describeResult(a)
	default:
		t.status.UnreadyReason = q.successMessage(r, a)
	}
}

// evaluateReadiness updates readiness. The state changes only when a streak reaches its threshold.
func (t *Tracker) evaluateReadiness(q *Spec, r *resultStreak, a Result) {
	switch {
	case r.successes >= q.SuccessThreshold:
		t.status.Ready, t.status.UnreadyReason = true, ""
	case r.failures >= q.FailureThreshold || r.failures > 0 && (a.Paused || !t.status.Ready):
		t.status.Ready, t.status.UnreadyReason = false, q.failureMessage(r, formatRepeatCount(r.failures))
	case !t.status.Ready:
		t.status.UnreadyReason = q.successMessage(r, a)
	}
}

func (t *Tracker) markFailed(q *Spec, r *resultStreak, howOften string) {
	t.status.Ready, t.status.FailureReason = false, q.failureMessage(r, howOften)
	t.status.UnreadyReason = t.status.FailureReason
}

// failureMessage describes the latest failure and how often the probe failed in a row.
func (s Spec) failureMessage(r *resultStreak, howOften string) string {
	message := s.describeResult(r.lastFailure)
	if r.sameFailures < r.failures {
		return message + "; the probe failed " + howOften
	}
	return strings.TrimSpace(message + " " + howOften)
}

// successMessage describes a probe that passed but has not reached its success threshold.
func (s Spec) successMessage(r *resultStreak, a Result) string {
	a.Message = fmt.Sprintf("passed %d of the %d required consecutive checks", r.successes, s.SuccessThreshold)
	return s.describeResult(a)
}

// formatRepeatCount returns a phrase such as "twice" or "7 times". It returns "" for a count of 1.
func formatRepeatCount(n int) string {
	words := [...]string{"", "", "twice", "three times", "four times", "five times"}
	if n < len(words) {
		return words[n]
	}
	return fmt.Sprintf("%d times", n)
}

package controller

import (
	"cmp"
	"slices"
	"time"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
	"llmos/server/scheduler"
	"llmos/server/scheduler/predict"
	"llmos/server/schedulerinput"
)

// runtimeEstimate caches a job's predicted run time. Predictions change slowly and are expensive
// relative to a scheduling pass.
type runtimeEstimate struct {
	computedAt time.Duration
	epoch      uint64
	valid      bool
	q50        int64 // median of the total run time, in milliseconds
	q90        int64
}

// The prediction for a pending job is refreshed every estimateRefreshInterval. The prediction for a
// running job is refreshed after 1/estimateRefreshDivisor of the attempt's age, but at least every
// maxEstimateAge.
const (
	estimateRefreshInterval = time.Minute
	maxEstimateAge          = 10 * time.Minute
	estimateRefreshDivisor  = 8
)

// predictionCache caches run-time predictions for jobs that have not started, because many pending
// jobs are alike. The cache is cleared every estimateRefreshInterval.
type predictionCache struct {
	createdAt time.Duration
	byKey     map[predict.JobKey]predict.Prediction
}

func (c *Controller) predictNewJobRuntime(key predict.JobKey) predict.Prediction {
	n := &c.newJobPredictions
	if n.byKey == nil || c.now-n.createdAt > estimateRefreshInterval {
		n.createdAt, n.byKey = c.now, map[predict.JobKey]predict.Prediction{}
	}
	p, known := n.byKey[key]
	if !known {
		p = c.history.PredictRuntime(key, 0, 0)
		n.byKey[key] = p
	}
	return p
}

// minRunsToTrustHistory is the number of past runs of a job after which the history overrides the
// user's own estimate.
const minRunsToTrustHistory = 3

// loadRuntimeHistory trains the run-time history and the ranker on the succeeded jobs in the state,
// in finish order. This replaces the in-memory history of the previous leader.
func (c *Controller) loadRuntimeHistory(st *state.State) {
	var finished []*pb.Job
	for j := range st.FinishedJobsWithChildren() {
		if j.State == pb.JobState_JOB_STATE_SUCCEEDED {
			finished = append(finished, j)
		}
	}
	slices.SortStableFunc(finished, func(a, b *pb.Job) int { return cmp.Compare(a.FinishedMs, b.FinishedMs) })
	for _, j := range finished {
		c.recordFinishedRuntime(j)
	}
}

// recordFinishedRuntime adds a succeeded job's run time to the history and the ranker. Parent jobs
// are skipped because they never run, and replicas because their run time depends on demand.
func (c *Controller) recordFinishedRuntime(j *pb.Job) {
	if j == nil || state.IsReplica(j) || j.State != pb.JobState_JOB_STATE_SUCCEEDED || j.RunMs <= 0 {
		return
	}
	c.ownRuns.record(j)
	c.history.Observe(runtimeHistoryKey(j.GetSpec(), j.User), j.RunMs)
	v := schedulerinput.JobFromSpec(j.GetSpec())
	c.ranker.Observe(rankerKey(v.Queue, j.User, jobGPUEquivalents(&v)), j.RunMs)
}

func runtimeHistoryKey(spec *pb.JobSpec, user string) predict.JobKey {
	gpus := 0
	for _, r := range spec.GetRoles() {
		gpus += int(r.Count) * int(r.GetResources().GetGpus())
	}
	return predict.NewJobKey(user, state.JobName(spec), gpus)
}

// estimateRuntime returns the median and 90th percentile of the total run time of a job that has
// run for ageMS. The estimate uses past runs, and the expected duration and time limit in the spec.
// A result of 0 means unknown, which is always the case for a service.
func (c *Controller) estimateRuntime(spec *pb.JobSpec, user string, ageMS int64) (q50, q90 int64) {
	if spec.GetService() != nil {
		return 0, 0
	}
	var p predict.Prediction
	if key, limit := runtimeHistoryKey(spec, user), spec.GetTimeLimitMs(); ageMS == 0 && limit == 0 {
		p = c.predictNewJobRuntime(key)
	} else {
		p = c.history.PredictRuntime(key, ageMS, limit)
	}
	if expected := spec.GetExpectedMs(); expected > 0 && p.Jobs < minRunsToTrustHistory {
		if ageMS < expected {
			return expected, max(expected, spec.GetTimeLimitMs())
		}
		return max(p.Q50, ageMS), max(p.Q90, ageMS)
	}
	if p.Jobs == 0 {
		// A time limit is an upper bound, not an estimate of the median.
		return 0, spec.GetTimeLimitMs()
	}
	return p.Q50, p.Q90
}

// setPredictedRuntime sets the predicted remaining run time of a pending job.
func (c *Controller) setPredictedRuntime(e *jobEntry, job *scheduler.Job) {
	if state.IsReplica(e.job) {
		return // a replica runs until it is stopped
	}
	o := &e.estimate
	if !o.valid || o.epoch != e.job.Epoch || c.now-o.computedAt > estimateRefreshInterval {
		*o = runtimeEstimate{computedAt: c.now, epoch: e.job.Epoch, valid: true}
		o.q50, o.q90 = c.estimateRuntime(e.job.GetSpec(), e.job.User, 0)
	}
	job.Q50, job.Q90 = remainingRuntimeMS(o.q50, e.job.RunMs), remainingRuntimeMS(o.q90, e.job.RunMs)
}

// remainingRuntimeMS returns the predicted run time run minus the elapsed time before, but at least
// 1. It returns 0 if run is 0, which means unknown.
func remainingRuntimeMS(run, before int64) int64 {
	if run == 0 {
		return 0
	}
	return max(1, run-before)
}

// setPredictedEnd sets the predicted end time of a live attempt. The prediction uses the remaining
// steps if the tasks report progress, and past runs otherwise.
func (c *Controller) setPredictedEnd(e *jobEntry, r *scheduler.RunningAttempt, nowMS int64) {
	if state.IsReplica(e.job) {
		return
	}
	startMS := cmp.Or(e.attempt.GetRunningMs(), e.attempt.GetPlacedMs())
	if left, ok := e.progress.remainingMS(e.job.Epoch); ok {
		at := nowMS + left
		r.EndQ50, r.EndQ90 = at, at+left/10
		return
	}
	o := &e.estimate
	age := max(0, nowMS-startMS)
	grown := time.Duration(age/estimateRefreshDivisor) * time.Millisecond
	if !o.valid || o.epoch != e.job.Epoch || c.now-o.computedAt > max(time.Second, min(maxEstimateAge, grown)) {
		*o = runtimeEstimate{computedAt: c.now, epoch: e.job.Epoch, valid: true}
		o.q50, o.q90 = c.estimateRuntime(e.job.GetSpec(), e.job.User, e.job.RunMs+age)
	}
	if o.q50 > 0 {
		r.EndQ50 = max(nowMS+1, startMS+o.q50-e.job.RunMs)
	}
	if o.q90 > 0 {
		// May be in the past; the scheduler extends an overdue prediction.
		r.EndQ90 = startMS + o.q90 - e.job.RunMs
	}
}

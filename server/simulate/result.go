package simulate

import (
	"cmp"
	"math"
	"slices"
	"time"
)

// Result is the outcome of a simulation. Means and quantiles are computed over the finished jobs.
// Quantiles use the nearest-rank method.
type Result struct {
	Policy     string `json:"policy"`
	Jobs       int    `json:"jobs"`
	Impossible int    `json:"impossible"` // jobs that do not fit the empty cluster; excluded from all metrics
	Refused    int    `json:"refused"`    // jobs rejected at submission; also excluded
	Devices    int    `json:"devices"`

	JCT      Distribution `json:"jct_s"`      // job completion time: seconds from submit to finish
	Queue    Distribution `json:"queue_s"`    // seconds pending, before the first start and after each preemption
	Slowdown Distribution `json:"slowdown"`   // bounded slowdown: max(1, (finish - submit) / max(work, 10 s))
	Makespan float64      `json:"makespan_s"` // seconds from the first submit to the last finish

	Utilisation   float64 `json:"utilisation"` // allocated device seconds / (devices x makespan)
	Goodput       float64 `json:"goodput"`     // useful device seconds / allocated device seconds
	Fragmented    float64 `json:"fragmented"`  // share of idle device time that the typical task mix cannot use
	Unfair        float64 `json:"unfair"`      // share of jobs with a finish-time fairness above 1.05
	WorstFairness float64 `json:"worst_rho"`   // highest finish-time fairness
	Jain          float64 `json:"jain"`        // Jain's index of users' device time over their fair share; 1 is fair
	Preemptions   int     `json:"preemptions"`
	LostWork      float64 `json:"lost_work_device_s"` // device seconds repeated after preemptions
	Restarts      float64 `json:"restarts_device_s"`  // device seconds spent on restarts

	Users []UserStats `json:"users"` // highest mean slowdown first

	Load     []LoadSample `json:"-"` // load over time, downsampled
	Bars     []GanttBar   `json:"-"` // Gantt chart bars
	Rows     []string     `json:"-"` // node name of each Gantt chart row
	Outcomes []JobOutcome `json:"-"` // one per finished job, in order of completion
}

// JobOutcome is the result for one job. Times are relative to the start of the trace.
type JobOutcome struct {
	Job, User             string
	Submit, Start, Finish time.Duration
	Work                  time.Duration
	Runs                  int // attempts that ran
}

// Distribution summarizes a set of values by mean, median and p99.
type Distribution struct {
	Mean float64 `json:"mean"`
	P50  float64 `json:"p50"`
	P99  float64 `json:"p99"`
}

// UserStats holds the results for one user, or for one queue if the trace has no users.
type UserStats struct {
	Name      string  `json:"name"`
	Jobs      int     `json:"jobs"`
	Slowdown  float64 `json:"slowdown_mean"`
	WaitMean  float64 `json:"wait_mean_s"`
	WaitWorst float64 `json:"wait_worst_s"`
	Starved   bool    `json:"starved"`
}

// A user is starved if the user's mean bounded slowdown exceeds both starvedRatio times the overall
// mean and the absolute threshold starvedFloor.
const (
	starvedRatio = 10
	starvedFloor = 10
)

const (
	minSlowdownRuntimeSeconds = 10.0
	unfairnessThreshold       = 1.05
)

func summarizeDistribution(v []float64) Distribution {
	v = slices.Clone(v)
	slices.Sort(v)
	return Distribution{mean(v), quantile(v, 0.5), quantile(v, 0.99)}
}

func mean(v []float64) float64 {
	if len(v) == 0 {
		return 0
	}
	sum := 0.0
	for _, x := range v {
		sum += x
	}
	return sum / float64(len(v))
}

// quantile returns the q-quantile of sorted by the nearest-rank method.
func quantile(sorted []float64, q float64) float64 {
	if len(sorted) == 0 {
		return 0
	}
	return sorted[max(0, int(math.Ceil(q*float64(len(sorted))))-1)]
}

func (j *simulatedJob) boundedSlowdown() float64 {
	return max(1, (j.finished-j.submit).Seconds()/max(j.work.Seconds(), minSlowdownRuntimeSeconds))
}

// finishTimeFairness returns the job's completion time divided by the time that the job would take
// on a private 1/N share of the cluster. N is the average number of jobs in the system during the
// job's lifetime.
func (j *simulatedJob) finishTimeFairness(devices int) float64 {
	jct := (j.finished - j.submit).Seconds()
	if jct <= 0 || j.deviceCount() == 0 {
		return 1
	}
	avgJobs := max(1, j.jobSeconds/jct)
	share := float64(devices) / avgJobs
	return jct / (j.work.Seconds() * max(1, j.deviceCount()/share))
}

func (s *simulation) buildResult() *Result {
	m := s.stats
	r := &Result{Policy: s.opts.Policy, Jobs: len(m.done), Impossible: m.infeasible, Refused: m.rejected, Devices: m.devices,
		Preemptions: m.preemptions, LostWork: m.lostWork, Restarts: m.restartDeviceSeconds, Load: m.load, Bars: m.bars, Rows: m.rows}
	var queue, slow []float64
	first, last, useful := time.Duration(math.MaxInt64), time.Duration(0), 0.0
	var jct []float64
	for _, j := range m.done {
		r.Outcomes = append(r.Outcomes, JobOutcome{Job: j.trace.Name, User: m.users[j.user], Submit: j.submit,
			Start: j.firstRun, Finish: j.finished, Work: j.work, Runs: j.attempts})
		jct = append(jct, (j.finished - j.submit).Seconds())
		queue = append(queue, (j.finished - j.submit - j.allocatedTime).Seconds())
		slow = append(slow, j.boundedSlowdown())
		first, last = min(first, j.submit), max(last, j.finished)
		useful += j.work.Seconds() * j.deviceCount()
		f := j.finishTimeFairness(m.devices)
		r.WorstFairness = max(r.WorstFairness, f)
		if f > unfairnessThreshold {
			r.Unfair++
		}
	}
	r.JCT, r.Queue, r.Slowdown = summarizeDistribution(jct), summarizeDistribution(queue), summarizeDistribution(slow)
	if len(m.done) == 0 {
		return r
	}
	r.Unfair /= float64(len(m.done))
	r.Makespan = (last - first).Seconds()
	if total := float64(m.devices) * r.Makespan; total > 0 {
		r.Utilisation = m.busyDeviceSeconds / total
	}
	if m.busyDeviceSeconds > 0 {
		r.Goodput = useful / m.busyDeviceSeconds
	}
	if m.idleSum > 0 {
		r.Fragmented = m.fragmentedSum / m.idleSum
	}
	r.Jain = jainFairnessIndex(m)
	r.Users = s.perUserStats(r.Slowdown.Mean)
	return r
}

// jainFairnessIndex returns Jain's index of each user's received device time divided by the user's
// max-min fair device time.
func jainFairnessIndex(m *statsRecorder) float64 {
	sum, squares, n := 0.0, 0.0, 0.0
	for u := range m.users {
		if m.fair[u] > 0 {
			x := m.received[u] / m.fair[u]
			sum, squares, n = sum+x, squares+x*x, n+1
		}
	}
	if squares == 0 {
		return 1
	}
	return sum * sum / (n * squares)
}

func (s *simulation) perUserStats(overall float64) []UserStats {
	users := make([]UserStats, len(s.stats.users))
	for u, name := range s.stats.users {
		users[u].Name = name
	}
	for _, j := range s.stats.done {
		u := &users[j.user]
		u.Jobs++
		u.Slowdown += j.boundedSlowdown()
		wait := (j.finished - j.submit - j.allocatedTime).Seconds()
		u.WaitMean += wait
		u.WaitWorst = max(u.WaitWorst, wait)
	}
	users = slices.DeleteFunc(users, func(u UserStats) bool { return u.Jobs == 0 })
	for i := range users {
		u := &users[i]
		u.Slowdown /= float64(u.Jobs)
		u.WaitMean /= float64(u.Jobs)
		u.Starved = u.Slowdown > starvedRatio*overall && u.Slowdown > starvedFloor
	}
	slices.SortStableFunc(users, func(a, b UserStats) int { return cmp.Compare(b.Slowdown, a.Slowdown) })
	return users
}

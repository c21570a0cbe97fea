package cluster

import (
	"cmp"
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"time"

	"llmos/server/scheduler"
	"llmos/test/bench/nodes"
)

// kind is the category of a simulated job.
type kind int

const (
	service  kind = iota // one replica that never ends
	notebook             // one GPU and no time limit; runs until the user stops it
	short
	long
	wide // one or more whole nodes
	huge // three quarters of all nodes
)

// kindNames holds the job name for each kind. Runtime prediction uses the name to identify similar
// jobs.
var kindNames = []string{service: "chat", notebook: "notebook", short: "evaluate", long: "train", wide: "pretrain", huge: "sweep"}

// job is a simulated job. The job's actual runtime is hidden from the scheduler.
type job struct {
	kind      kind
	spec      scheduler.Job
	submitMS  int64 // submission time, in ms since the start of the simulation
	runtimeMS int64 // actual total runtime in ms; 0 if the job never ends

	completedMS  int64 // runtime in ms accumulated by earlier attempts
	startMS      int64 // start of the current attempt; negative while pending
	firstStartMS int64 // start of the first attempt; negative if never started
	endMS        int64 // end of the current attempt
	tasks        []scheduler.TaskPlacement
	attempt      scheduler.RunningAttempt // the current attempt, as passed to the scheduler
	replaces     *job                     // the replica that stops once this replica is ready
	replaced     bool

	predictedAtMS int64 // time of the last runtime prediction; negative if none
	q50, q90      int64 // predicted quantiles of the total runtime in ms; 0 if unknown
}

func (j *job) task() *scheduler.TaskRequest { return &j.spec.Roles[0].Task }
func (j *job) numTasks() int                { return int(j.spec.Roles[0].Count) }
func (j *job) gpus() int                    { return j.numTasks() * int(j.task().GPUs) }

// The students queue may use at most one eighth of the cluster's GPUs. The other queues have no
// limit.
const (
	studentsQuotaDivisor = 8
	studentsQueue        = "students"
)

func queues(size int) []scheduler.Queue {
	most := int64(size) * nodes.GPUs * 1000 / studentsQuotaDivisor
	return []scheduler.Queue{{Name: "product", Weight: 1}, {Name: "research", Weight: 2},
		{Name: studentsQueue, Weight: 1, Limits: []scheduler.QuotaLimit{{Resource: "gpu", Nominal: 0, Borrow: most, Lend: -1}}}}
}

// Job priorities. Most jobs use the default, priorityNormal.
const (
	priorityService = 70
	priorityNormal  = 50
	priorityLow     = 30 // lower than all other jobs
)

// Workload mix. offeredLoad is the average batch demand as a fraction of the GPUs that services do
// not use. Demand exceeds capacity during the day and falls below capacity at night.
const (
	offeredLoad       = 0.95
	serviceNodeStride = 3 // the service has one replica for every three nodes

	shortShare    = 0.03 // fraction of the batch GPU hours
	notebookShare = 0.05
	longShare     = 0.42

	hugeIntervalDays = 2.5 // time between submissions of huge jobs
)

// generateJobs returns the workload's jobs in submission order. The batch jobs are the same with
// and without services.
func (wr Workload) generateJobs() []*job {
	r := rand.New(rand.NewPCG(wr.Seed, 0))
	size, days := wr.Nodes, wr.Days
	var jobs []*job
	taken := 0
	for node := 0; node < size; node += serviceNodeStride {
		j := newJob(service, 1, int32(1+r.IntN(4)), priorityService, "product")
		taken += j.gpus()
		if wr.Services {
			j.spec.Group, j.spec.AntiAffinity = "chat", true
			if wr.Pinned {
				j.spec.Where = &scheduler.NodeExpr{Match: &scheduler.LabelMatch{Key: "node", Values: []string{nodes.ID(node)}}}
			}
			jobs = append(jobs, j)
		}
	}
	hours := offeredLoad * float64(size*nodes.GPUs-taken) * 24 * days
	for _, w := range []struct {
		part float64
		next func(*rand.Rand, int) *job
	}{{shortShare, randomShortJob}, {notebookShare, randomNotebookJob}, {longShare, randomLongJob}, {1 - shortShare - notebookShare - longShare, randomWideJob}} {
		for left := hours * w.part; left > 0; {
			j := w.next(r, size)
			j.submitMS = randomSubmitTime(r, days)
			left -= float64(j.gpus()) * float64(j.runtimeMS) / float64(time.Hour.Milliseconds())
			jobs = append(jobs, j)
		}
	}
	for day := 0.25; day < days; day += hugeIntervalDays {
		j := newJob(huge, int32(max(1, size*3/4)), nodes.GPUs, priorityNormal, "research").withRandomRuntime(r, time.Hour, 4*time.Hour)
		j.submitMS = int64(day * 24 * float64(time.Hour.Milliseconds()))
		jobs = append(jobs, j)
	}
	slices.SortStableFunc(jobs, func(a, b *job) int { return cmp.Compare(a.submitMS, b.submitMS) })
	for i, j := range jobs {
		j.spec.ID, j.spec.Submit = fmt.Sprintf("job-%d", i), uint64(i+1)
	}
	return jobs
}

func newJob(k kind, tasks, gpus, priority int32, queue string) *job {
	return &job{kind: k, startMS: -1, firstStartMS: -1, predictedAtMS: -1, spec: scheduler.Job{Priority: priority, Attempt: 1, Queue: queue, User: queue, Rendezvous: tasks > 1,
		Roles: []scheduler.Role{{Name: "worker", Count: tasks, Task: scheduler.TaskRequest{GPUs: gpus, CPU: int64(gpus) * 12_000, Memory: int64(gpus) * 128 << 30}}}}}
}

func randomShortJob(r *rand.Rand, _ int) *job {
	j := newJob(short, 1, int32(1+r.IntN(2)), priorityNormal, randomQueue(r))
	return j.withRandomRuntime(r, 5*time.Minute, time.Hour)
}

func randomLongJob(r *rand.Rand, _ int) *job {
	priority := int32(priorityNormal)
	if r.IntN(10) == 0 {
		priority = priorityLow
	}
	j := newJob(long, 1, 1<<r.IntN(3), priority, randomQueue(r))
	return j.withRandomRuntime(r, 2*time.Hour, 24*time.Hour)
}

func randomWideJob(r *rand.Rand, size int) *job {
	tasks := []int32{1, 1, 1, 1, 2, 2, 4, 8}[r.IntN(8)]
	j := newJob(wide, min(tasks, int32(max(1, size/4))), nodes.GPUs, priorityNormal, []string{"product", "research"}[r.IntN(2)])
	return j.withRandomRuntime(r, time.Hour, 16*time.Hour)
}

func randomNotebookJob(r *rand.Rand, _ int) *job {
	j := newJob(notebook, 1, 1, priorityNormal, randomQueue(r))
	j.runtimeMS = logUniformMS(r, 30*time.Minute, 48*time.Hour)
	return j
}

func randomQueue(r *rand.Rand) string {
	return []string{"product", "research", "research", studentsQueue}[r.IntN(4)]
}

// withRandomRuntime gives j a random time limit and a runtime of 10% to 100% of that limit, and
// returns j. One job in ten uses the full limit.
func (j *job) withRandomRuntime(r *rand.Rand, least, most time.Duration) *job {
	j.spec.LimitMS = logUniformMS(r, least, most)
	j.runtimeMS = max(1000, int64(float64(j.spec.LimitMS)*min(1, 0.1+r.Float64())))
	return j
}

// logUniformMS returns a random duration in ms from a log-uniform distribution, so that every order
// of magnitude is equally likely.
func logUniformMS(r *rand.Rand, least, most time.Duration) int64 {
	ratio := float64(most) / float64(least)
	return int64(float64(least.Milliseconds()) * math.Pow(ratio, r.Float64()))
}

// randomSubmitTime returns a random submission time in ms. The arrival rate at noon is three times
// the rate at midnight.
func randomSubmitTime(r *rand.Rand, days float64) int64 {
	for {
		day := r.Float64() * days
		if r.Float64() < (2-math.Cos(2*math.Pi*day))/3 {
			return int64(day * 24 * float64(time.Hour.Milliseconds()))
		}
	}
}

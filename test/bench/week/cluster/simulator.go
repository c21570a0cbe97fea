package cluster

import (
	"container/heap"
	"fmt"
	"slices"
	"time"

	"llmos/server/scheduler"
	"llmos/server/scheduler/predict"
	"llmos/test/bench/nodes"
)

// simulator stands in for the leader. After each job arrival or completion, the simulator runs
// scheduling passes until a pass changes nothing. Preemption takes no time, and a preempted job
// resumes without losing work.
type simulator struct {
	nodes       *nodes.Nodes
	queues      []scheduler.Queue
	cache       scheduler.PassCache
	learner     scheduler.PriceLearner
	history     predict.RuntimeHistory
	byID        map[string]*job
	running     endTimeHeap // min-heap by end time
	pending     []*job
	now         int64 // ms since the start of the simulation
	lastPlan    *scheduler.Plan
	preemptions int
	moves       int
}

const (
	startUnixMS = 1_800_000_000_000 // start of the simulation, in Unix milliseconds

	// idlePassIntervalMS is the time between scheduling passes while jobs are pending and no event
	// occurs. A real leader uses 5 s.
	idlePassIntervalMS = 30_000

	replicaStartMS = 300_000 // time until a new replica is ready

	maxPasses = 1000 // limit on passes at one instant of virtual time
)

func newSimulator(size int) *simulator {
	return &simulator{nodes: nodes.New(size), queues: queues(size), byID: map[string]*job{}}
}

// run processes job arrivals and completions for the given number of days. Each time the scheduler
// converges, run calls look with the time of the next event.
func (sm *simulator) run(jobs []*job, days float64, look func(next int64)) error {
	end := int64(days * 24 * float64(time.Hour.Milliseconds()))
	for sm.now < end {
		for len(jobs) > 0 && jobs[0].submitMS <= sm.now {
			sm.submit(jobs[0])
			jobs = jobs[1:]
		}
		for len(sm.running) > 0 && sm.running[0].endMS <= sm.now {
			j := sm.running[0]
			sm.stop(j)
			sm.learner.RecordDeparture(j.numTasks())
			sm.history.Observe(j.key(), j.completedMS)
		}
		if err := sm.converge(); err != nil {
			return err
		}
		next := end
		if len(jobs) > 0 {
			next = min(next, jobs[0].submitMS)
		}
		if len(sm.running) > 0 {
			next = min(next, sm.running[0].endMS)
		}
		if len(sm.pending) > 0 {
			next = min(next, sm.now+idlePassIntervalMS)
		}
		look(next)
		sm.now = next
	}
	return nil
}

func (sm *simulator) submit(j *job) {
	sm.byID[j.spec.ID] = j
	sm.learner.RecordArrival(&j.spec)
	sm.pending = append(sm.pending, j)
}

// stop ends the job's current attempt, whether or not the job has finished.
func (sm *simulator) stop(j *job) {
	heap.Remove(&sm.running, slices.Index(sm.running, j))
	sm.nodes.Release(j.task(), j.tasks)
	j.completedMS += sm.now - j.startMS
	j.startMS, j.tasks = -1, nil
}

// converge runs scheduling passes until a pass changes nothing.
func (sm *simulator) converge() error {
	for range maxPasses {
		sm.lastPlan = sm.runPass()
		sm.apply(sm.lastPlan)
		if !sm.submitReplacements(sm.lastPlan.Moves) && !sm.lastPlan.HasChanges() && !sm.lastPlan.Truncated {
			return nil
		}
	}
	return fmt.Errorf("the scheduler does not come to rest %s after the start", time.Duration(sm.now)*time.Millisecond)
}

// submitReplacements submits a replacement for each of the given replicas that has none yet, and
// reports whether it submitted any.
func (sm *simulator) submitReplacements(moves []string) (submitted bool) {
	for _, id := range moves {
		if old := sm.byID[id]; !old.replaced {
			j := newJob(service, 1, old.task().GPUs, priorityService, old.spec.Queue)
			j.spec, j.submitMS, j.replaces = old.spec, sm.now, old
			j.spec.ID += "+"
			sm.submit(j)
			old.replaced, submitted = true, true
			sm.moves++
		}
	}
	return submitted
}

func (sm *simulator) runPass() *scheduler.Plan {
	seen := sm.nodes.Snapshot()
	s := scheduler.Snapshot{NowMS: startUnixMS + sm.now, Nodes: seen, Queues: sm.queues, Packing: sm.learner.Prices(seen)}
	for _, j := range sm.pending {
		sm.updatePrediction(j)
		v := &j.spec
		v.WaitedMS, v.Q50, v.Q90 = sm.now-j.submitMS, j.remaining(j.q50), j.remaining(j.q90)
		s.Pending = append(s.Pending, *v)
	}
	for _, j := range sm.running {
		sm.updatePrediction(j)
		if j.q90 > 0 {
			began := startUnixMS + j.startMS
			j.attempt.EndQ50, j.attempt.EndQ90 = max(s.NowMS+1, began+j.remaining(j.q50)), began+j.remaining(j.q90)
		}
		s.Running = append(s.Running, j.attempt)
	}
	if sm.lastPlan != nil {
		s.History = sm.lastPlan.History
	}
	return sm.cache.Schedule(s, scheduler.Policy{})
}

// remaining returns the predicted runtime minus the time that j ran in earlier attempts. A
// prediction of 0 means unknown and yields 0.
func (j *job) remaining(run int64) int64 {
	if run == 0 {
		return 0
	}
	return max(1, run-j.completedMS)
}

func (j *job) key() predict.JobKey {
	return predict.NewJobKey(j.spec.User, kindNames[j.kind], j.gpus())
}

// updatePrediction predicts j's runtime as the leader does: from the runtimes of similar jobs,
// capped at j's time limit. Without any history, only the time limit is used. A prediction is
// refreshed after a fixed fraction of the job's age, bounded by one second and
// maxPredictIntervalMS.
func (sm *simulator) updatePrediction(j *job) {
	age := j.completedMS
	if j.startMS >= 0 {
		age += sm.now - j.startMS
	}
	if j.kind == service || j.predictedAtMS >= 0 && sm.now-j.predictedAtMS <= max(1000, min(maxPredictIntervalMS, age/predictAgeDivisor)) {
		return
	}
	j.predictedAtMS = sm.now
	p := sm.history.PredictRuntime(j.key(), age, j.spec.LimitMS)
	if j.q50, j.q90 = p.Q50, p.Q90; p.Jobs == 0 {
		j.q50, j.q90 = 0, j.spec.LimitMS
	}
}

const (
	maxPredictIntervalMS = 600_000 // 10 minutes
	predictAgeDivisor    = 8
)

func (j *job) makeAttempt() {
	v := &j.spec
	r := scheduler.RunningAttempt{JobID: v.ID, Name: v.ID, Queue: v.Queue, User: v.User, Group: v.Group, Priority: v.Priority, Epoch: v.Attempt - 1, Submit: v.Submit,
		Slots: nodes.Slots(j.task(), j.tasks), StartedMS: startUnixMS + j.startMS, Unbounded: j.kind == service}
	if r.Unbounded {
		r.Job = v
	}
	j.attempt = r
}

func (sm *simulator) apply(p *scheduler.Plan) {
	for _, e := range p.Evictions {
		sm.preemptions++
		sm.stop(sm.byID[e.JobID])
		sm.pending = append(sm.pending, sm.byID[e.JobID])
	}
	for i := range p.Claims {
		sm.byID[p.Claims[i].JobID].spec.Claim = p.Claims[i].Claim
	}
	for i := range p.Placements {
		j := sm.byID[p.Placements[i].JobID]
		j.tasks, j.startMS, j.spec.Claim = p.Placements[i].Tasks, sm.now, nil
		j.spec.Attempt++
		if j.firstStartMS < 0 {
			j.firstStartMS = sm.now
		}
		j.endMS = never
		if j.runtimeMS > 0 {
			j.endMS = sm.now + max(1, j.runtimeMS-j.completedMS)
		}
		j.makeAttempt()
		sm.nodes.Take(j.task(), j.tasks)
		heap.Push(&sm.running, j)
		if at := slices.Index(sm.running, j.replaces); at >= 0 {
			j.replaces.endMS = sm.now + replicaStartMS
			heap.Fix(&sm.running, at)
		}
	}
	sm.pending = slices.DeleteFunc(sm.pending, func(j *job) bool { return j.startMS >= 0 })
}

// never is a time later than any event.
const never = int64(1) << 60

// endTimeHeap is a min-heap of running jobs, ordered by end time and then by submission order.
type endTimeHeap []*job

func (e endTimeHeap) Len() int      { return len(e) }
func (e endTimeHeap) Swap(a, b int) { e[a], e[b] = e[b], e[a] }
func (e endTimeHeap) Less(a, b int) bool {
	if e[a].endMS != e[b].endMS {
		return e[a].endMS < e[b].endMS
	}
	return e[a].spec.Submit < e[b].spec.Submit
}
func (e *endTimeHeap) Push(x any) { *e = append(*e, x.(*job)) }
func (e *endTimeHeap) Pop() any {
	last := (*e)[len(*e)-1]
	*e = (*e)[:len(*e)-1]
	return last
}

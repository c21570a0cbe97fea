package metrics

import (
	"cmp"
	"slices"
	"sync"

	"llmos/fsm/state"
	"llmos/proto/limits"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/runmetrics"
	"llmos/proto/util/lru"
	"llmos/server/hang"
)

// This file stores each task's latest progress report and step rate on the leader. The data is not
// replicated, so a new leader rebuilds it from agent reports. The code never reads the clock.

// maxTrackedTasks is the capacity of the table. The task that reported least recently is evicted
// first.
const maxTrackedTasks = 65536

// ProgressTable stores the latest progress report of each task. It is safe for concurrent use.
type ProgressTable struct {
	mu    sync.Mutex
	tasks lru.Cache[string, *progressEntry] // by task ID; only a report counts as a use
}

// progressEntry is the progress of one task. Times are in milliseconds, by the agent's clock.
type progressEntry struct {
	latest         *pb.Progress // never modified once stored
	lastAdvanceMS  int64        // when the step last changed; 0 if no step was reported
	stepDurationMS float64      // moving average; 0 if unknown
}

// stepDurationSmoothing is the weight of the latest sample in the moving average of the step
// duration.
const stepDurationSmoothing = 0.2

// NewProgressTable returns an empty table.
func NewProgressTable() *ProgressTable {
	return &ProgressTable{}
}

// Len returns the number of tasks in the table.
func (t *ProgressTable) Len() int {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.tasks.Len()
}

// Record stores the progress reports sent by a node. Reports for tasks that are not on that node
// are dropped.
func (t *ProgressTable) Record(s *state.State, nodeID string, all []*pb.Progress) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, p := range all {
		task := s.Task(p.GetTaskId())
		if task == nil || task.NodeId != nodeID {
			continue
		}
		for key := range p.Values {
			if len(key) > limits.ProgressNameBytes {
				delete(p.Values, key)
			}
		}
		if len(p.Values) > limits.ProgressValues {
			p.Values = nil
		}
		if p.Metrics != nil && !runmetrics.IsValid(p.Metrics, task.Rank) {
			p.Metrics = nil
		}
		p.Rank = task.Rank
		t.upsert(p)
	}
}

func (t *ProgressTable) upsert(p *pb.Progress) {
	e, known := t.tasks.Get(p.TaskId)
	if !known {
		e = &progressEntry{}
		t.tasks.Put(p.TaskId, e, 1)
		t.tasks.Trim(maxTrackedTasks, nil)
	}
	e.update(p)
}

// update stores p. If the step has advanced, it also updates the step duration.
func (e *progressEntry) update(p *pb.Progress) {
	before := e.latest.GetStep()
	e.latest = p
	switch {
	case p.Advisory, p.Step <= 0 || p.TimeMs <= 0 || (p.Step == before && e.lastAdvanceMS > 0):
		return
	case e.lastAdvanceMS > 0 && p.Step > before && p.TimeMs > e.lastAdvanceMS:
		stepDuration := float64(p.TimeMs-e.lastAdvanceMS) / float64(p.Step-before)
		if e.stepDurationMS > 0 {
			stepDuration = e.stepDurationMS + stepDurationSmoothing*(stepDuration-e.stepDurationMS)
		}
		e.stepDurationMS = stepDuration
	}
	e.lastAdvanceMS = p.TimeMs
}

// JobProgress returns the latest report of each task in a job's latest attempt, ordered by rank.
// The table never modifies the returned reports.
func (t *ProgressTable) JobProgress(s *state.State, jobID string) []*pb.Progress {
	var out []*pb.Progress
	t.forEachJobTask(s, jobID, func(e *progressEntry) { out = append(out, e.latest) })
	return out
}

// JobStalls returns the stalled ranks of a job's latest attempt; see DetectStalls. The first entry
// is the rank that is furthest behind, and carries the diagnosed cause.
func (t *ProgressTable) JobStalls(s *state.State, jobID string, nowMS int64) []*pb.Stall {
	var ranks []RankProgress
	t.forEachJobTask(s, jobID, func(e *progressEntry) {
		// A rank that has exited is not stalled, even if it never announced its last step.
		if e.lastAdvanceMS > 0 && state.IsTaskLive(s.Task(e.latest.TaskId).GetState()) {
			ranks = append(ranks, RankProgress{Rank: e.latest.Rank, Step: e.latest.Step, Steps: e.latest.Steps, LastAdvanceMS: e.lastAdvanceMS, StepDurationMS: e.stepDurationMS})
		}
	})
	stalls := DetectStalls(ranks, nowMS)
	slices.SortStableFunc(stalls, func(a, b *pb.Stall) int { return cmp.Compare(a.Step, b.Step) })
	if len(stalls) > 0 {
		var all []hang.TaskObservation
		for _, p := range t.JobProgress(s, jobID) {
			if task := s.Task(p.TaskId); task.GetState() == pb.TaskState_TASK_STATE_RUNNING {
				all = append(all, hang.TaskObservation{Task: task, Progress: p})
			}
		}
		stalls[0].Cause, _ = hang.DiagnoseStall(s, all)
	}
	return stalls
}

func (t *ProgressTable) forEachJobTask(s *state.State, jobID string, f func(*progressEntry)) {
	job := s.Job(jobID)
	if job == nil {
		return
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	for task := range s.JobTasks(jobID, job.Epoch) {
		if e, ok := t.tasks.Peek(task.Id); ok {
			f(e)
		}
	}
}

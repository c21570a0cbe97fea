package agent

import (
	"cmp"
	"context"
	"hash/fnv"
	"slices"
	"sync"
	"time"

	"llmos/agent/probe"
)

// maxConcurrentProbes limits the probes in flight. Additional probes are delayed, which does not
// count as a failure.
const maxConcurrentProbes = 64

// probeScheduler runs the probes of the node's tasks according to their plans, with at most one
// probe in flight per task. It is safe for concurrent use.
type probeScheduler struct {
	runProbe func(ctx context.Context, dir string, q probe.Spec) probe.Result
	onChange func(taskID string, prev, status probe.Status)
	now      func() time.Time
	hosts    []string // the addresses at which tasks are probed

	mu       sync.Mutex
	tasks    map[string]*probedTask
	inFlight int
	wakeCh   chan struct{} // signaled when a task is added or a probe finishes
	work     sync.WaitGroup
}

// probedTask is the probe state of one task.
type probedTask struct {
	id, dir string
	tracker *probe.Tracker
	busy    bool // a probe is in flight

	suspended   bool
	suspensions int // a probe that overlaps a suspension is discarded
}

// newProbeScheduler returns a scheduler that probes tasks at hosts, the result of probeHosts. It
// calls changed whenever a task's status changes. Calls for one task are sequential and may block.
func newProbeScheduler(hosts []string, changed func(taskID string, prev, status probe.Status)) *probeScheduler {
	return &probeScheduler{runProbe: newProber(hosts...).runProbe, onChange: changed, now: time.Now, hosts: hosts, tasks: map[string]*probedTask{}, wakeCh: make(chan struct{}, 1)}
}

// addTask starts probing a running task, unless the task was already added. known is the status
// saved by the previous agent process.
func (s *probeScheduler) addTask(taskID, dir string, p probe.Plan, known probe.Status) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.tasks[taskID] != nil {
		return
	}
	s.tasks[taskID] = &probedTask{id: taskID, dir: dir, tracker: probe.NewTracker(p, known, taskJitter(taskID), s.now())}
	s.wake()
}

// removeTask stops probing a task. The result of a probe in flight is discarded, but a call to
// onChange that is already under way may still arrive.
func (s *probeScheduler) removeTask(taskID string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.tasks, taskID)
}

// suspendTask keeps a task's status unchanged until resume is called.
func (s *probeScheduler) suspendTask(taskID string) (resume func()) {
	set := func(suspended bool) {
		s.mu.Lock()
		defer s.mu.Unlock()
		if f := s.tasks[taskID]; f != nil {
			f.suspended = suspended
			f.suspensions++
			s.wake()
		}
	}
	set(true)
	return func() { set(false) }
}

func (s *probeScheduler) wake() {
	select {
	case s.wakeCh <- struct{}{}:
	default:
	}
}

// taskJitter returns a value in [0, 1) derived from the task ID.
func taskJitter(taskID string) float64 {
	h := fnv.New32a()
	_, _ = h.Write([]byte(taskID))
	return float64(h.Sum32()%1000) / 1000
}

// run schedules probes until ctx is canceled and then waits for the probes in flight.
func (s *probeScheduler) run(ctx context.Context) {
	defer s.work.Wait()
	timer := time.NewTimer(0)
	defer timer.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-s.wakeCh:
		case <-timer.C:
		}
		timer.Stop()
		if next := s.startDueProbes(ctx); !next.IsZero() {
			timer.Reset(max(0, next.Sub(s.now())))
		}
	}
}

// startDueProbes starts the probes that are due, up to maxConcurrentProbes. It returns when the
// next probe is due, or the zero time if none is scheduled.
func (s *probeScheduler) startDueProbes(ctx context.Context) (next time.Time) {
	type dueProbe struct {
		of *probedTask
		q  probe.Spec
		at time.Time
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	now := s.now()
	var due []dueProbe
	for _, f := range s.tasks {
		q, at, ok := f.tracker.NextProbe()
		switch {
		case f.busy || f.suspended || !ok:
		case at.After(now):
			if next.IsZero() || at.Before(next) {
				next = at
			}
		default:
			due = append(due, dueProbe{f, q, at})
		}
	}
	slices.SortFunc(due, func(x, y dueProbe) int { return cmp.Or(x.at.Compare(y.at), cmp.Compare(x.of.id, y.of.id)) })
	for _, d := range due[:min(len(due), maxConcurrentProbes-s.inFlight)] {
		s.inFlight++
		d.of.busy = true
		suspensions := d.of.suspensions
		s.work.Go(func() { s.probeAndRecord(ctx, d.of, d.q, suspensions) })
	}
	return next
}

// probeAndRecord runs one probe, records the result, and calls onChange if the task's status
// changed.
func (s *probeScheduler) probeAndRecord(ctx context.Context, f *probedTask, q probe.Spec, suspensions int) {
	startedAt := s.now()
	result := s.runProbe(ctx, f.dir, q)
	s.mu.Lock()
	before := f.tracker.Status()
	if ctx.Err() == nil && f.suspensions == suspensions { // a probe canceled by shutdown is not a task failure
		f.tracker.RecordResult(q.Kind, result, startedAt, s.now())
	}
	after, left := f.tracker.Status(), s.tasks[f.id] != f
	s.mu.Unlock()
	if after != before && !left {
		s.onChange(f.id, before, after)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.inFlight--
	f.busy = false
	s.wake()
}

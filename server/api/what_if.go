package api

import (
	"context"
	"fmt"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/humanize"
)

// Limits on the search for changes that would let a job start now. Each plan costs one scheduler
// pass on the leader.
const (
	maxWhatIfPlans       = 12
	whatIfTimeBudget     = 300 * time.Millisecond
	maxWhatIfSuggestions = 3
)

// suggestChangesToStartNow sets x.WouldStart to changes that would each let a pending job start
// now. `llmos why` prints these suggestions. It plans modified copies of spec in this order: fewer
// resources, each constraint removed, and the highest priority. The suggestions hold only for this
// moment, and the search is not exhaustive.
func (s *clusterService) suggestChangesToStartNow(ctx context.Context, spec *pb.JobSpec, user string, x *pb.Explanation) {
	w := &whatIfSearch{ctx: ctx, b: s.b, user: user, spec: proto.CloneOf(spec), deadline: s.b.Now().Add(max(s.whatIfTimeout, whatIfTimeBudget))}
	w.spec.After, w.spec.Array, w.spec.Cron = nil, nil, nil
	if plan := w.planIfStartsNow(func(*pb.JobSpec) {}); plan != nil && len(plan.Evicts) == 0 {
		return // the job waits for something other than resources, such as its image
	}
	w.tries = 0
	w.suggestions = x.WouldStart
	if len(w.suggestions) == 0 {
		w.tryFewerResources()
	}
	w.tryDroppingConstraints()
	w.tryHigherPriority()
	x.WouldStart = w.suggestions
}

// whatIfSearch holds the state of one suggestChangesToStartNow call.
type whatIfSearch struct {
	ctx         context.Context
	b           Backend
	user        string
	spec        *pb.JobSpec
	deadline    time.Time
	tries       int
	suggestions []string
}

// planIfStartsNow plans the job with change applied. It returns nil if the job would not start now,
// or if the search has reached a limit.
func (w *whatIfSearch) planIfStartsNow(change func(*pb.JobSpec)) *pb.PlanJobResponse {
	if w.tries >= maxWhatIfPlans || len(w.suggestions) >= maxWhatIfSuggestions || w.b.Now().After(w.deadline) || w.ctx.Err() != nil {
		return nil
	}
	w.tries++
	changed := proto.CloneOf(w.spec)
	change(changed)
	plan, err := w.b.DryRunJob(w.ctx, changed, w.user, "")
	if err != nil || !plan.GetStartsNow() {
		return nil
	}
	return plan
}

// tryChange adds action as a suggestion if change lets the job start without preempting other jobs.
func (w *whatIfSearch) tryChange(action string, change func(*pb.JobSpec)) {
	if slices.Contains(w.suggestions, action) {
		return
	}
	if plan := w.planIfStartsNow(change); plan != nil && len(plan.Evicts) == 0 {
		w.suggestions = append(w.suggestions, action)
	}
}

// tryFewerResources shrinks the job's largest role. It binary-searches for the highest task count
// at which the job would start. For a role with one task, it searches the GPU count instead.
func (w *whatIfSearch) tryFewerResources() {
	largest, limit := -1, int64(0)
	for i, r := range w.spec.Roles {
		if n := int64(minTaskCount(r)) * int64(max(r.GetResources().GetGpus(), 1)); n > limit {
			largest, limit = i, n
		}
	}
	if largest < 0 || limit < 2 {
		return
	}
	role := w.spec.Roles[largest]
	set := func(s *pb.JobSpec, n int32) { s.Roles[largest].Count, s.Roles[largest].CountMin = n, 0 }
	high, ofTask := minTaskCount(role), false
	if high < 2 {
		set = func(s *pb.JobSpec, n int32) { s.Roles[largest].Resources.Gpus = n }
		high, ofTask = role.Resources.Gpus, true
	}
	low := int32(0) // highest count known to start
	for high-low > 1 {
		mid := (low + high) / 2
		if plan := w.planIfStartsNow(func(s *pb.JobSpec) { set(s, mid) }); plan != nil && len(plan.Evicts) == 0 {
			low = mid
		} else {
			high = mid
		}
	}
	gpus := low
	if !ofTask {
		gpus *= role.GetResources().GetGpus()
	}
	switch {
	case low == 0:
	case ofTask:
		w.suggestions = append(w.suggestions, "with "+humanize.Plural(low, "GPU"))
	case gpus == 0:
		w.suggestions = append(w.suggestions, "with "+humanize.Plural(low, "task"))
	default:
		w.suggestions = append(w.suggestions, fmt.Sprintf("with %s (%s)", humanize.Plural(gpus, "GPU"), humanize.Plural(low, "task")))
	}
}

// minTaskCount returns the minimum number of tasks with which a role can run.
func minTaskCount(r *pb.RoleSpec) int32 {
	if r.GetCountMin() > 0 {
		return r.CountMin
	}
	return r.GetCount()
}

// tryDroppingConstraints tries the job without each of its constraints in turn.
func (w *whatIfSearch) tryDroppingConstraints() {
	p := w.spec.GetPlacement()
	for _, c := range []struct {
		given bool
		what  string
		drop  func(*pb.PlacementSpec)
	}{
		{p.GetWhere() != nil, "without the where condition", func(p *pb.PlacementSpec) { p.Where = nil }},
		{p.GetWithin() != "", "without within: " + p.GetWithin(), func(p *pb.PlacementSpec) { p.Within = "" }},
		{p.GetSpread() != "", "without spread: " + p.GetSpread(), func(p *pb.PlacementSpec) { p.Spread, p.SpreadSkew = "", 0 }},
		{len(p.GetNear()) > 0, "without the near constraint", func(p *pb.PlacementSpec) { p.Near = nil }},
		{len(p.GetApart()) > 0, "without the apart constraint", func(p *pb.PlacementSpec) { p.Apart = nil }},
	} {
		if c.given {
			w.tryChange(c.what, func(s *pb.JobSpec) { c.drop(s.Placement) })
		}
	}
	models := false
	for _, r := range w.spec.Roles {
		models = models || r.GetResources().GetGpuModel() != "" || len(r.GetResources().GetGpuModels()) > 0
	}
	if models {
		w.tryChange("on GPUs of any model", func(s *pb.JobSpec) {
			for _, r := range s.Roles {
				if r.Resources != nil {
					r.Resources.GpuModel, r.Resources.GpuModels = "", nil
				}
			}
		})
	}
	if w.spec.Reservation != "" {
		w.tryChange("without reservation "+w.spec.Reservation, func(s *pb.JobSpec) { s.Reservation = "" })
	}
	if w.spec.NoPreempt {
		w.tryChange("with preemptible: true", func(s *pb.JobSpec) { s.NoPreempt = false })
	}
}

// tryHigherPriority tries the highest priority that the queue allows, and reports how many jobs
// would be preempted. Other queues are deliberately not tried, because that would suggest bypassing
// this queue's quota.
func (w *whatIfSearch) tryHigherPriority() {
	top := state.RulesForQueue(w.b.LocalState(), state.JobQueue(w.spec)).PriorityMax
	if top == 0 {
		top = urgentPriority
	}
	if w.spec.Priority >= top {
		return
	}
	plan := w.planIfStartsNow(func(s *pb.JobSpec) { s.Priority = top })
	switch {
	case plan == nil:
	case len(plan.Evicts) == 0:
		w.suggestions = append(w.suggestions, fmt.Sprintf("with priority %d", top))
	default:
		w.suggestions = append(w.suggestions, fmt.Sprintf("with priority %d, by preempting %s", top, humanize.Plural(int32(len(plan.Evicts)), "job")))
	}
}

const urgentPriority = 90 // value of the named priority "urgent"

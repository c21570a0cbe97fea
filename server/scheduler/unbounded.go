package scheduler

import (
	"cmp"
	"slices"
	"strings"

	"llmos/proto/util/humanize"
)

// subtractUnboundedJobs subtracts the resources of unbounded attempts from fc, which must be empty,
// and returns fc. Such attempts run until a user stops them, so a pending job cannot wait for these
// resources.
func (fc *freeCapacity) subtractUnboundedJobs(running []RunningAttempt) *freeCapacity {
	for i := range running {
		if running[i].Unbounded && !running[i].Ending {
			fc.adjustFreeForAttempt(&running[i], -1)
		}
	}
	return fc
}

func (fc *freeCapacity) adjustFreeForAttempt(run *RunningAttempt, sign int64) {
	parts := fc.resolveSlots(run.Slots)
	for i := range parts {
		fc.adjustFree(&parts[i], sign)
	}
}

// explainBlockedByUnbounded explains a job that can start only after a user stops an unbounded
// attempt, such as a service replica. It returns the zero reason for other jobs.
func (p *Plan) explainBlockedByUnbounded(job *Job) PendingReason {
	if !slices.ContainsFunc(p.running, func(r RunningAttempt) bool { return r.Unbounded }) {
		return PendingReason{}
	}
	if len(p.Moves) > 0 && p.History.movesFor == job.ID {
		return PendingReason{Cause: CauseCapacity, Text: "waiting for " + humanize.Plural(int64(len(p.Moves)), "service replica") + " to move to other nodes: " + humanize.TruncatedList(p.Moves, maxNamesShown),
			Remedy: "no action is needed; each replica stops once its replacement is ready"}
	}
	lowest, r, empty := job.atSizeStep(0), p.capacityView(modeUnboundedOnly), p.capacityView(modeEmpty)
	fits := func(in *freeCapacity) bool {
		pl, undoMark := newGangPlacer(in), len(in.undoLog)
		pl.running = p.running
		_, ok := pl.placeGang(&lowest)
		in.rollback(undoMark)
		return ok
	}
	if fits(r) || !fits(empty) {
		return PendingReason{}
	}
	search := blockerSearch{free: r, fits: fits}
	names := search.find(groupUnboundedAttempts(p.running))
	subject := humanize.TruncatedList(names, maxNamesShown)
	verb, stop := "run", "llmos stop"
	switch {
	case len(names) == 0:
		return PendingReason{}
	case search.incomplete:
		subject = strings.Join(names[:min(len(names), maxNamesShown)], ", ") + " and possibly other services"
	case len(names) == 1:
		verb, stop = "runs", "llmos stop "+subject
	}
	return PendingReason{
		Cause: CauseCapacity,
		Text:  "needs resources in use by " + subject + ", which " + verb + " indefinitely",
		Remedy: "request fewer resources, or free capacity with " + stop + " or llmos scale; " +
			"no capacity is reserved for this job in the meantime",
		BlockedByUnbounded: true,
	}
}

// unboundedGroup holds the unbounded attempts that a user stops together, such as the replicas of
// a service.
type unboundedGroup struct {
	name     string
	attempts []*RunningAttempt
}

func groupUnboundedAttempts(running []RunningAttempt) (groups []unboundedGroup) {
	indexByName := map[string]int{}
	for i := range running {
		run := &running[i]
		if !run.Unbounded || run.Ending {
			continue
		}
		name := cmp.Or(run.Group, run.JobID)
		at, ok := indexByName[name]
		if !ok {
			at = len(groups)
			indexByName[name] = at
			groups = append(groups, unboundedGroup{name: name})
		}
		groups[at].attempts = append(groups[at].attempts, run)
	}
	return groups
}

// Limits on the trial placements of a blockerSearch.
const (
	maxSingleBlockerTrials = 16
	maxBisectionTrials     = 48
)

// blockerSearch finds the groups that must stop before a job fits.
type blockerSearch struct {
	free       *freeCapacity // the capacity that the groups leave free
	fits       func(*freeCapacity) bool
	trials     int
	blockers   []string
	released   []unboundedGroup // groups whose resources bisect has left free
	incomplete bool             // the search reached maxBisectionTrials
}

// find returns the names of a minimal set of groups without which the job fits. It prefers a single
// group, and leaves s.free unchanged.
func (s *blockerSearch) find(groups []unboundedGroup) []string {
	for i := range min(len(groups), maxSingleBlockerTrials) {
		s.adjustFree(groups[i:i+1], 1)
		fits := s.fits(s.free)
		s.adjustFree(groups[i:i+1], -1)
		if fits {
			return []string{groups[i].name}
		}
	}
	s.adjustFree(groups, 1)
	s.bisect(groups)
	s.adjustFree(s.released, -1)
	return s.blockers
}

// bisect allocates the resources of the released groups again, as long as the job still fits. The
// remaining groups are blockers.
func (s *blockerSearch) bisect(groups []unboundedGroup) {
	if s.trials == maxBisectionTrials {
		s.incomplete = true
		s.released = append(s.released, groups...)
		return
	}
	s.trials++
	s.adjustFree(groups, -1)
	if len(groups) == 0 || s.fits(s.free) {
		return
	}
	s.adjustFree(groups, 1)
	if len(groups) == 1 {
		s.blockers = append(s.blockers, groups[0].name)
		s.released = append(s.released, groups[0])
		return
	}
	s.bisect(groups[:len(groups)/2])
	s.bisect(groups[len(groups)/2:])
}

func (s *blockerSearch) adjustFree(groups []unboundedGroup, sign int64) {
	for _, group := range groups {
		for _, run := range group.attempts {
			s.free.adjustFreeForAttempt(run, sign)
		}
	}
}

// remainingLifeDivisor estimates the minimum remaining time of an attempt with no predicted end, as
// the attempt's age divided by this value. An attempt that has run for long usually keeps running
// for a while. The fraction is small, because a job backfilled on a wrong estimate delays the
// blocked job.
const remainingLifeDivisor = 8

// earliestPossibleStart estimates the earliest start of a blocked job that needs some attempt to
// end on each of the given nodes. Jobs that finish by that time do not delay the blocked job. A
// result of 0 means that the job could start at any time.
func (sp *schedulingPass) earliestPossibleStart(nodes []int32) int64 {
	first := make(map[string]int64, len(nodes)) // earliest end, by node ID
	for _, node := range nodes {
		first[sp.current.free.specs[node].ID] = unknownTime
	}
	for i := range sp.snapshot.Running {
		run := &sp.snapshot.Running[i]
		end := sp.snapshot.NowMS + (sp.snapshot.NowMS-run.StartedMS)/remainingLifeDivisor
		if run.Ending || run.EndQ50 > 0 || run.EndQ90 > 0 {
			end = sp.snapshot.NowMS // predictions can be wrong, so assume that the attempt may end now
		}
		for j := range run.Slots {
			if at, held := first[run.Slots[j].NodeID]; held && !run.Unbounded {
				first[run.Slots[j].NodeID] = min(at, end)
			}
		}
	}
	last := int64(0)
	for _, at := range first { // unordered: the maximum does not depend on map order
		if at != unknownTime {
			last = max(last, at)
		}
	}
	return last
}

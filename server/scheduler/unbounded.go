package scheduler

import (
	"cmp"
	"slices"

	"llmos/proto/humanize"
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

// maxBlockersChecked limits the unbounded attempts that explainBlockedByUnbounded tests
// individually.
const maxBlockersChecked = 16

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
	var alone, all []string
	for i := range p.running {
		run := &p.running[i]
		name := cmp.Or(run.Group, run.JobID)
		if !run.Unbounded || run.Ending || slices.Contains(all, name) {
			continue
		}
		if all = append(all, name); len(all) > maxBlockersChecked {
			break
		}
		if r.adjustFreeForAttempt(run, 1); fits(r) {
			alone = append(alone, name)
		}
		r.adjustFreeForAttempt(run, -1)
	}
	if len(alone) == 0 {
		return PendingReason{Cause: CauseCapacity, Text: "needs resources in use by " + humanize.TruncatedList(all, maxNamesShown) + ", which run indefinitely",
			Remedy: "request fewer resources, or free capacity with llmos stop or llmos scale; no capacity is reserved for this job in the meantime"}
	}
	return PendingReason{Cause: CauseCapacity, Text: "needs resources in use by " + alone[0] + ", which runs indefinitely",
		Remedy: "request fewer resources, or free capacity with llmos stop " + alone[0] + " or llmos scale; no capacity is reserved for this job in the meantime"}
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

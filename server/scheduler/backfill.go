package scheduler

import (
	"slices"

	"llmos/proto/util/humanize"
)

// backfillReservation holds capacity for a blocked job or a reserved window. Jobs that would still
// be running when the reservation starts cannot use that capacity.
type backfillReservation struct {
	bindsFromMS     int64 // restricts jobs that end after this time; 0 restricts all jobs
	earliestStartMS int64 // job cannot start earlier, so jobs that end by then are exempt
	job             *Job
	startMS         int64              // expected start of job; 0 if unknown
	endMS           int64              // expected end of job, or unknownTime
	planned         []nodeResources    // resources that job will use, by rank
	withheld        []nodeResources    // the part of planned that must stay free from now on
	window          *reservationWindow // set instead of job for a reserved window
	closedNodes     []int32            // nodes that window closes
	applied         bool
	starved         bool // job is the starved job
	borrows         bool // no quota covers job
	lends           bool // short jobs may borrow the held capacity until job preempts them
}

func (b *backfillReservation) withholdFrom(r *freeCapacity) {
	b.applied = true
	for i := range b.withheld {
		r.adjustFree(&b.withheld[i], -1)
	}
	for _, node := range b.closedNodes {
		r.nodes[node].closedCount++
		r.updateUsable(int(node))
	}
}

func (b *backfillReservation) releaseTo(r *freeCapacity) {
	b.applied = false
	for i := range b.withheld {
		r.adjustFree(&b.withheld[i], 1)
	}
	for _, node := range b.closedNodes {
		r.nodes[node].closedCount--
		r.updateUsable(int(node))
	}
}

// updateUsable recomputes whether a node is usable after its closedCount has changed.
func (fc *freeCapacity) updateUsable(node int) {
	n, spec := &fc.nodes[node], &fc.specs[node]
	isInService := spec.Status == NodeReady && (!spec.Drained || n.isFullDiskOpen)
	n.usable = n.closedCount == 0 && (isInService || fc.mode == modeRegistered)
	fc.markChanged(node)
}

// reservationMask is the set of reservations that restrict a job, by index in
// schedulingPass.reservations. Jobs with equal masks have the same view of the free capacity, so
// failed placements are cached per mask until a reservation is added.
type reservationMask [maxBackfillReservations / 64]uint64

// maxBackfillReservations limits the reservations in one pass. Further blocked jobs get no
// reservation.
const maxBackfillReservations = 512

func (m *reservationMask) set(i int) { m[i>>6] |= 1 << (i & 63) }

// addReservation inserts k into sp.reservations, which is sorted by time, and withholds the reserved
// capacity.
func (sp *schedulingPass) addReservation(k *backfillReservation) {
	at, _ := slices.BinarySearchFunc(sp.reservations, k.bindsFromMS+1, compareReservationTime)
	k.borrows = k.job != nil && sp.hasQuotas() && sp.clusterWideLevels(k.job) == 0
	sp.reservations = slices.Insert(sp.reservations, at, k)
	k.withholdFrom(sp.current.free)
	clear(sp.placersByMask)
}

func compareReservationTime(k *backfillReservation, atMS int64) int {
	if k.bindsFromMS < atMS {
		return -1
	}
	return 1
}

// placerForJob applies the reservations that restrict job and releases the others. It returns the
// placer that caches failures for the resulting view of the free capacity. released reports whether
// any reservation is released.
func (sp *schedulingPass) placerForJob(job *Job) (p *gangPlacer, released bool) {
	if len(sp.reservations) == 0 {
		return sp.current, false
	}
	durationMS := expectedDurationMS(job)
	var key reservationMask
	for i, k := range sp.reservations {
		binds := sp.reservationAppliesTo(k, job, durationMS)
		if binds != k.applied {
			if binds {
				k.withholdFrom(sp.current.free)
			} else {
				k.releaseTo(sp.current.free)
			}
		}
		released = released || !binds
		if binds {
			key.set(i)
		}
	}
	if !released {
		return sp.current, false
	}
	p = sp.placersByMask[key]
	if p == nil {
		p = sp.freshPlacer()
		sp.placersByMask[key] = p
	}
	p.placed, p.nodesByJobName = sp.current.placed, sp.current.nodesByJobName
	return p, true
}

// applyAllReservations withholds the capacity of every reservation that is currently released.
func (sp *schedulingPass) applyAllReservations() {
	for _, k := range sp.reservations {
		if !k.applied {
			k.withholdFrom(sp.current.free)
		}
	}
}

// placementReason returns the reason text for the placement made since undoMark. The text depends
// on whether the placement uses a node that is reserved for a later time.
func (sp *schedulingPass) placementReason(job *Job, released bool, undoMark int) string {
	if released {
		on := map[int32]bool{}
		for _, entry := range sp.current.free.undoLog[undoMark:] {
			on[entry.node] = true
		}
		for _, k := range sp.reservations {
			if !k.applied && slices.ContainsFunc(k.nodeIndexes(), func(node int32) bool { return on[node] }) {
				if sp.overridesHold(job, k) {
					return "within its quota, so it goes before the borrower " + k.job.ID
				}
				return sp.backfillReason(k)
			}
		}
	}
	return sp.nonBackfillReason()
}

// placeWithinQuota places job with p, subject to quotas. An elastic job gets the largest task count
// that does not exceed the target size, is within quota and fits. counts is nil if the job is not
// elastic.
func (sp *schedulingPass) placeWithinQuota(p *gangPlacer, i int, job *Job) (tasks []TaskPlacement, counts []int32, ok bool) {
	requested := job
	if job.isElastic() {
		sized, ok := job.largestAcceptedSize(sp.desiredSizeStep(job), func(s *Job) bool { return sp.order.checkQuota(i, s.Demand(nil), sp.claims[job.ID] != nil).OK })
		if !ok {
			return nil, nil, false
		}
		requested = &sized
	}
	undoMark := len(p.free.undoLog)
	entries, ok := p.placeGang(requested)
	if !ok {
		return nil, nil, false
	}
	if sp.recheckQuota {
		if v := sp.order.checkQuota(i, p.free.demandSince(undoMark), sp.claims[job.ID] != nil); !v.OK {
			largest := p.free.largestNodeSince(undoMark)
			p.free.rollback(undoMark) // the devices that were actually chosen exceed a quota
			sp.quotaRejection = v
			tasks, counts, ok = sp.placeOnAllowedModel(p, i, job)
			if !ok && job.takesWholeNodes() {
				return sp.placeOnSmallerNodes(p, i, job, largest)
			}
			return tasks, counts, ok
		}
	}
	if job.isElastic() {
		if counts = p.counts; counts == nil {
			counts = maxRoleCounts(requested)
		}
	}
	p.free.returnRanksToHolders(job, counts, entries)
	return sp.buildTaskPlacements(job, entries), counts, true
}

// nonBackfillReason returns the reason text for a placement that uses no reserved capacity.
func (sp *schedulingPass) nonBackfillReason() string {
	for _, k := range sp.reservations {
		if k.job == nil {
			continue
		}
		if k.startMS > 0 {
			return "fits outside the capacity reserved for " + k.job.ID + ", " + sp.formatExpectedStart(k.startMS)
		}
		return "fits outside the capacity reserved for " + k.job.ID
	}
	return "next in scheduling order, and resources are free"
}

// backfillReason returns the reason text for a placement on the nodes of k. The placed job either
// ends before k starts or is allowed to run in k's window.
func (sp *schedulingPass) backfillReason(k *backfillReservation) string {
	switch {
	case k.job != nil && k.startMS == 0:
		return "backfilled: expected to finish before " + k.job.ID + " can start"
	case k.job != nil:
		return "backfilled: expected to finish before " + k.job.ID + ", which is " + sp.formatExpectedStart(k.startMS)
	case k.window.StartMS <= sp.snapshot.NowMS:
		return "runs in " + k.window.displayName()
	}
	return "backfilled until " + humanize.TimeOfDay(k.window.StartMS, sp.snapshot.NowMS) + ", when " + k.window.displayName() + " starts"
}

// maxTrialPlacements limits the trial placements in one search for the earliest start.
const maxTrialPlacements = 64

// A search for the earliest start first examines initialReleaseBatch release events. After each
// failure, the search examines releaseBatchGrowth times as many events and adds their nodes to the
// trial.
const (
	initialReleaseBatch = 64
	releaseBatchGrowth  = 8
)

// findEarliestStart returns a reservation at the earliest time at which the whole gang could be
// placed. It assumes that resources are released as in ends and that jobs with a reservation start as
// planned. The free capacity and existing reservations are left unchanged.
func (sp *schedulingPass) findEarliestStart(job *Job, ends []releaseEvent) (*backfillReservation, bool) {
	base := sp.current.free.nodesFittingAnyGroup(sp.current.free.taskGroups(job))
	for _, k := range sp.reservations {
		for i := range k.withheld {
			base = append(base, k.withheld[i].node)
		}
		base = append(base, k.closedNodes...)
	}
	for n := min(initialReleaseBatch, len(ends)); ; n = min(n*releaseBatchGrowth, len(ends)) {
		nodes := slices.Clone(base)
		for i := range ends[:n] {
			for _, k := range sp.releasedResources(&ends[i]) {
				nodes = append(nodes, k.node)
			}
		}
		s := &startTimeSearch{schedulingPass: sp, job: job, durationMS: expectedDurationMS(job), trial: sp.newTrial(nodes), nowMS: sp.snapshot.NowMS}
		s.trial.setJob(job)
		if k, ok := s.run(ends[:n]); ok {
			return k, true
		}
		if n == len(ends) {
			return nil, false
		}
	}
}

// startTimeSearch looks for the earliest start of a job by stepping through the times at which
// resources are released.
type startTimeSearch struct {
	*schedulingPass
	job        *Job
	durationMS int64
	trial      *trialCapacity
	subtracted []bool // by reservation: whether its planned resources are subtracted from trial
	nowMS      int64  // simulated time
	tried      int
	skip       int
	skipped    int
}

func (s *startTimeSearch) run(ends []releaseEvent) (*backfillReservation, bool) {
	for _, k := range s.reservations { // restore reserved capacity; applyReservationsAt subtracts it when due
		if k.bindsFromMS > 0 {
			s.trial.adjustFreeAll(k.withheld, 1)
		}
		for _, node := range k.closedNodes {
			s.trial.adjustClosed(node, -1)
		}
	}
	s.subtracted = make([]bool, len(s.reservations))
	for i := 0; ; {
		at := s.nextReleaseTime(ends, i)
		if at == unknownTime || s.tried >= maxTrialPlacements {
			return nil, false
		}
		s.nowMS = at
		for ; i < len(ends) && ends[i].atMS <= at; i++ {
			s.trial.adjustFreeAll(s.releasedResources(&ends[i]), 1)
		}
		s.applyReservationsAt(at)
		if !s.trial.mayFit() {
			continue
		}
		if s.skipped < s.skip {
			s.skipped++
			continue
		}
		s.tried++
		if need, ok := s.trial.placeGang(s.job); ok {
			return s.buildReservation(at, need), true
		}
		if s.skipped = 0; s.tried > maxTrialPlacements/4 {
			s.skip = max(1, 2*s.skip)
		}
	}
}

// nextReleaseTime returns the next time at which more capacity may be available: an attempt ends, a
// reservation ends, or a window that the job may use opens.
func (s *startTimeSearch) nextReleaseTime(ends []releaseEvent, i int) int64 {
	at := unknownTime
	if i < len(ends) {
		at = ends[i].atMS
	}
	for j, k := range s.reservations {
		if k.bindsFromMS > 0 && s.subtracted[j] {
			at = min(at, k.endMS)
		} else if w := k.window; w != nil && w.StartMS > s.nowMS && s.mayUseWindow(w, s.job.Reservation, s.job.Queue) {
			at = min(at, w.StartMS)
		}
	}
	return at
}

// applyReservationsAt subtracts from the trial the reservations that would overlap the job if the
// job started at the given time. Reservations that would not overlap are added back.
func (s *startTimeSearch) applyReservationsAt(at int64) {
	for j, k := range s.reservations {
		if k.bindsFromMS == 0 {
			continue
		}
		overlaps := k.bindsFromMS < s.conflictEndTime(k, at) && k.endMS > at
		if overlaps == s.subtracted[j] {
			continue
		}
		sign := int64(1)
		if overlaps {
			sign = -1
		}
		s.subtracted[j] = overlaps
		s.trial.adjustFreeAll(k.planned, sign)
		for _, node := range k.closedNodes {
			s.trial.adjustClosed(node, int(-sign))
		}
	}
}

// conflictEndTime returns the time until which the job, if started at the given time, would
// conflict with k. It returns 0 if the job may run in k's window.
func (s *startTimeSearch) conflictEndTime(k *backfillReservation, at int64) int64 {
	w := k.window
	switch {
	case w != nil && at >= w.StartMS && s.mayUseWindow(w, s.job.Reservation, s.job.Queue):
		return 0
	case w != nil && s.durationMS == unknownTime && !s.job.NoPreempt:
		return at + minLendDurationMS
	}
	return endTime(at, s.durationMS)
}

// buildReservation returns a reservation of need that starts at the given time. The reservation
// withholds only the capacity that is free now but will not be free once the job has started.
func (s *startTimeSearch) buildReservation(at int64, need []nodeResources) *backfillReservation {
	k := &backfillReservation{bindsFromMS: at, job: s.job, startMS: at, endMS: endTime(at, s.durationMS), planned: need}
	var nodes []int32
	for i := range need {
		nodes = append(nodes, need[i].node)
	}
	slices.Sort(nodes)
	later := slices.DeleteFunc(slices.Clone(s.reservations), func(l *backfillReservation) bool { return l.bindsFromMS <= at || !l.applied })
	for _, l := range later {
		l.releaseTo(s.current.free)
	}
	for _, node := range slices.Compact(nodes) {
		if part, some := s.capacityToWithhold(node); some {
			k.withheld = append(k.withheld, part)
		}
	}
	for _, l := range later {
		l.withholdFrom(s.current.free)
	}
	return k
}

// capacityToWithhold returns the resources of a node that are free now but not free in the trial.
// some reports whether there are any.
func (s *startTimeSearch) capacityToWithhold(node int32) (part nodeResources, some bool) {
	less := func(now, then int64) int64 { return max(0, max(0, now)-max(0, then)) }
	n, t := &s.current.free.nodes[node], &s.trial.free.nodes[s.trial.localIndex[node]]
	part = nodeResources{node: node, cpu: less(n.cpu, t.cpu), memory: less(n.memory, t.memory), disk: less(n.disk, t.disk), ports: int32(less(int64(n.ports), int64(t.ports)))}
	for j := range n.endDevice - n.firstDevice {
		d, then := &s.current.free.devices[n.firstDevice+j], &s.trial.free.devices[t.firstDevice+j]
		g := deviceGrant{device: n.firstDevice + j, share: int32(less(int64(d.shareFree), int64(then.shareFree))), memory: less(d.memFree, then.memFree)}
		if g.share > 0 || g.memory > 0 {
			part.devices = append(part.devices, g)
		}
	}
	return part, part.cpu > 0 || part.memory > 0 || part.disk > 0 || part.ports > 0 || len(part.devices) > 0
}

package controller

import (
	"cmp"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
	"llmos/server/scheduler"
)

// syncFromState updates the view to st, using the state's change history. If the history is
// unavailable, syncFromState scans all nodes and job entries, but not the backlog.
func (s *schedulerView) syncFromState(st *state.State) stateChanges {
	var found stateChanges
	var since state.ChangeSet
	known := s.syncedState != nil
	if known {
		found.needsPass = !st.SamePolicy(s.syncedState)
		since, known = st.ChangesSince(s.syncedState)
	}
	held := s.syncedState == nil || !st.SameInputs(s.syncedState)
	older := s.syncedState
	if s.syncedState = st; older == nil {
		older = state.New()
	}
	if known {
		s.syncNodes(st, since.Nodes, &found)
		s.syncJobs(st, older, since.Jobs, &found)
	} else {
		found.needsPass = true
		s.syncNodes(st, s.allNodeIDs(st), &found)
		s.syncJobs(st, older, s.trackedJobIDs(), &found)
	}
	if found.hasChangedTotals {
		found.dirtyNodes = slices.AppendSeq(found.dirtyNodes, st.NodesWithChangedTasks(older))
	}
	if !st.SameVolumes(older) {
		found.needsPass = true
		found.dirtyNodes = slices.AppendSeq(found.dirtyNodes, st.NodesWithChangedVolumes(older))
	}
	if held {
		s.syncNodeArtifacts(st)
	}
	slices.Sort(found.dirtyNodes)
	found.dirtyNodes = slices.Compact(found.dirtyNodes)
	return found
}

// syncNodeArtifacts updates each node's list of locally stored input artifacts of unfinished jobs.
func (s *schedulerView) syncNodeArtifacts(st *state.State) {
	held := map[string][]scheduler.InputArtifact{}
	for v := range st.InputVersionsInUse() {
		for _, id := range v.NodeIds {
			held[id] = append(held[id], toSchedulerInput(v))
		}
	}
	for _, e := range s.sortedNodes {
		if !slices.Equal(e.value.Artifacts, held[e.id]) {
			e.value.Artifacts = held[e.id]
			s.refreshNodeStatus(e)
			s.stale = true
		}
	}
}

// allNodeIDs returns the IDs of all nodes in the view or in st. The result may contain duplicates.
func (s *schedulerView) allNodeIDs(st *state.State) []string {
	ids := make([]string, 0, len(s.sortedNodes))
	for _, e := range s.sortedNodes {
		ids = append(ids, e.id)
	}
	for n := range st.Nodes() {
		ids = append(ids, n.Id)
	}
	return ids
}

// trackedJobIDs returns the IDs of the jobs that have their own entry in the view.
func (s *schedulerView) trackedJobIDs() []string {
	ids := make([]string, 0, len(s.unfinished))
	for _, e := range s.unfinished {
		ids = append(ids, e.job.Id)
	}
	return ids
}

func (s *schedulerView) syncNodes(st *state.State, ids []string, found *stateChanges) {
	for _, id := range ids {
		n, a, e := st.Node(id), st.Account(id), s.nodeByID[id]
		switch {
		case n == nil && e == nil:
			continue
		case n == nil:
			found.noteMovedNode(st, e)
			s.invalidateAttempts(e.value.Holdings)
			delete(s.nodeByID, id)
			s.sortedNodes = updateSorted(s.sortedNodes, e, compareNodeIDs, false)
			s.drainedNodes = updateSorted(s.drainedNodes, e, compareNodeIDs, false)
			found.changedNodeRecords = append(found.changedNodeRecords, id)
		case e == nil:
			e = &nodeEntry{id: id}
			s.nodeByID[id] = e
			s.sortedNodes = updateSorted(s.sortedNodes, e, compareNodeIDs, true)
		case e.node == n && e.account == a:
			continue
		}
		found.dirtyNodes = append(found.dirtyNodes, id)
		if n != nil {
			s.updateNodeEntry(st, e, n, a, found)
		}
	}
	s.stale = s.stale || len(found.dirtyNodes) > 0
}

func compareNodeIDs(a, b *nodeEntry) int { return strings.Compare(a.id, b.id) }

// updateNodeEntry converts a new or changed node to its scheduler value.
func (s *schedulerView) updateNodeEntry(st *state.State, e *nodeEntry, n *pb.Node, a *pb.NodeAccount, found *stateChanges) {
	if e.node != n {
		found.changedNodeRecords = append(found.changedNodeRecords, n.Id)
		s.drainedNodes = updateSorted(s.drainedNodes, e, compareNodeIDs, n.Drain != nil || n.Departure != nil)
	}
	if e.node != nil && !haveSameTaskHosts(e.node, n) {
		found.noteMovedNode(st, e)
	}
	e.node, e.account = n, a
	prev := e.value
	e.value = toSchedulerNode(st, n, a)
	e.value.Artifacts, e.value.LinkRate = prev.Artifacts, prev.LinkRate
	s.refreshNodeStatus(e)
	found.needsPass = found.needsPass || nodeChangeNeedsPass(&prev, &e.value)
	s.invalidateAttempts(prev.Holdings)
	s.invalidateAttempts(e.value.Holdings)
}

// invalidateAttempts drops the cached attempts of the jobs that have or had resources on a changed
// node. A lost task releases its resources without any change to its job or attempt.
func (s *schedulerView) invalidateAttempts(holdings []scheduler.JobHolding) {
	for _, h := range holdings {
		if j := s.jobs[h.JobID]; j != nil {
			j.running = nil
		}
	}
}

// syncJobs applies the job differences between older and st, and rechecks the attempts of the jobs
// listed in ids.
func (s *schedulerView) syncJobs(st, older *state.State, ids []string, found *stateChanges) {
	for d := range st.DiffUnfinishedJobs(older) {
		s.applyJobChange(st, d.Old, d.New, found)
	}
	for _, id := range ids {
		if e := s.jobs[id]; e != nil {
			s.updateJobEntry(st, e, e.job, false, found)
		}
		if service := owningServiceID(st.Job(id)); service != "" {
			found.services = append(found.services, service)
		}
	}
	slices.Sort(found.finishedJobs)
}

// applyJobChange updates the view for one changed job. prev is nil for a new job, and curr is nil
// for a job that has finished.
func (s *schedulerView) applyJobChange(st *state.State, prev, curr *pb.Job, found *stateChanges) {
	j, wasInBacklog, isInBacklog := cmp.Or(curr, prev), belongsInBacklog(prev), belongsInBacklog(curr)
	if service := owningServiceID(j); service != "" {
		found.services = append(found.services, service)
	}
	if placedEpoch(prev) != placedEpoch(curr) {
		found.noteMovedJob(j)
		s.indexPeerJob(st, curr)
	}
	onlyTotals := s.isLargeGang(j.Id) && prev != nil && curr != nil && hasOnlyNewTotals(prev, curr)
	if state.ParksProcesses(prev) && !onlyTotals { // parked processes on these nodes may no longer be needed
		for t := range st.JobTasks(j.Id, prev.Epoch) {
			found.dirtyNodes = append(found.dirtyNodes, t.NodeId)
		}
		// Claim slots include the nodes of promoted spares.
		for _, slot := range prev.Claim.GetSlots() {
			found.dirtyNodes = append(found.dirtyNodes, slot.NodeId)
		}
	}
	e := s.jobs[j.Id]
	if wasInBacklog {
		s.backlog.remove(prev)
	} else if e != nil && (curr == nil || isInBacklog) {
		delete(s.jobs, j.Id)
		s.updateJobLists(e, false)
	}
	switch {
	case curr == nil:
		found.finishedJobs = append(found.finishedJobs, j.Id)
	case isInBacklog:
		l := s.backlog.add(j)
		if l.value != nil && j.Parent != "" && l.value.value.GroupMax != st.Job(j.Parent).GetSpec().GetArray().GetParallel() {
			l.value, found.needsPass = nil, true
		}
		if l.value == nil {
			l.value = &jobEntry{job: j, value: toSchedulerJob(st, j)}
		}
		e = l.value
	default:
		if e == nil {
			e = &jobEntry{}
			s.jobs[j.Id] = e
		}
		s.updateJobEntry(st, e, j, onlyTotals, found)
	}
	if prev == nil {
		found.newJobs = append(found.newJobs, jobArrival{j, e})
	}
	found.jobsChanged, found.needsPass = true, found.needsPass || curr == nil || prev != nil && (wasInBacklog || isInBacklog) && jobChangeNeedsPass(prev, curr, nil, nil)
}

// compareEntrySubmitOrder compares two job entries by submission order.
func compareEntrySubmitOrder(a, b *jobEntry) int { return compareSubmitOrder(a.job, b.job) }

// updateJobEntry updates the entry of an unfinished job to the current job and attempt records.
// onlyTotals is the result of hasOnlyNewTotals for the entry's previous job record.
func (s *schedulerView) updateJobEntry(st *state.State, e *jobEntry, j *pb.Job, onlyTotals bool, found *stateChanges) {
	var attempt *pb.Attempt // stays nil for a pending job, whose last attempt has ended
	if j.State != pb.JobState_JOB_STATE_PENDING && j.Epoch > 0 {
		attempt = st.Attempt(j.Id, j.Epoch)
	}
	if e.job == j && e.attempt == attempt {
		return
	}
	found.needsPass = found.needsPass || e.job != nil && jobChangeNeedsPass(e.job, j, e.attempt, attempt)
	if e.job != j && !onlyTotals {
		e.value = toSchedulerJob(st, j)
	}
	onlyTotals = onlyTotals && e.attempt == attempt
	e.job, e.attempt, e.running = j, attempt, nil
	found.jobsChanged = true
	s.updateJobLists(e, true)
	if onlyTotals {
		found.hasChangedTotals = true
		return
	}
	for t := range st.JobTasks(j.Id, j.Epoch) {
		found.dirtyNodes = append(found.dirtyNodes, t.NodeId)
	}
}

// minGangForTotals is the gang size from which comparing two job records costs less than checking the
// assignments of all nodes.
const minGangForTotals = 4

func (s *schedulerView) isLargeGang(jobID string) bool {
	e := s.jobs[jobID]
	return e != nil && e.attempt.GetWorldSize() >= minGangForTotals
}

// hasOnlyNewTotals reports whether two records of a job differ only in fields that no assignment contains.
// Each task of a gang changes these fields when it saves or ends.
func hasOnlyNewTotals(prev, curr *pb.Job) bool {
	withoutTotals := func(j *pb.Job) *pb.Job {
		j = state.CopyJob(j)
		j.Spec = nil  // compared by pointer
		j.Claim = nil // compared by pointer
		j.ModifyIndex = 0
		j.GpuMilliMs = 0
		j.Allocated = nil
		j.Metrics = nil
		j.SavedMs = 0
		j.SavedStep = 0
		j.SavingRanks = nil
		j.WrittenRanks = 0
		return j
	}
	return prev.Spec == curr.Spec && prev.Claim == curr.Claim && proto.Equal(withoutTotals(prev), withoutTotals(curr))
}

// updateJobLists adds a job to or removes it from each of the view's job lists, according to the
// job's state. If unfinished is false, the job is removed from all lists.
func (s *schedulerView) updateJobLists(e *jobEntry, unfinished bool) {
	pending := e.job.State == pb.JobState_JOB_STATE_PENDING
	s.unfinished = updateSorted(s.unfinished, e, compareEntrySubmitOrder, unfinished)
	s.pending = updateSorted(s.pending, e, compareEntrySubmitOrder, unfinished && pending)
	s.pendingWithAffinity = updateSorted(s.pendingWithAffinity, e, compareEntrySubmitOrder, unfinished && pending && len(e.value.Near) > 0)
	s.running = updateSorted(s.running, e, compareEntrySubmitOrder, unfinished && e.isRunning())
	s.elastic = updateSorted(s.elastic, e, compareEntrySubmitOrder, unfinished && e.isRunning() && isElasticSpec(e.job.Spec))
	if !unfinished {
		s.alerted = updateSorted(s.alerted, e, compareEntrySubmitOrder, false)
	}
	s.withTimers = updateSorted(s.withTimers, e, compareEntrySubmitOrder, unfinished && hasTimers(e.job))
}

// hasTimers reports whether checkTimedJobs must visit j.
func hasTimers(j *pb.Job) bool {
	return j.State == pb.JobState_JOB_STATE_SCHEDULED || j.Spec.GetTimeLimitMs() > 0 || len(j.Spec.GetServices()) > 0 || hasLostResumePoint(j)
}

// updateSorted inserts member into a sorted list if wanted is true, and otherwise removes member.
// The list is modified in place. order must never compare two distinct members as equal.
func updateSorted[T comparable](list []T, member T, order func(a, b T) int, wanted bool) []T {
	at, exists := len(list), false
	// Skip the search in the common case that member sorts last.
	if at > 0 && order(list[at-1], member) >= 0 {
		at, exists = slices.BinarySearchFunc(list, member, order)
	}
	switch {
	case wanted && !exists:
		return slices.Insert(list, at, member)
	case !wanted && exists:
		return slices.Delete(list, at, at+1)
	}
	return list
}

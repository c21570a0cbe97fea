package scheduler

import (
	"cmp"
	"slices"

	"llmos/proto/util/humanize"
	"llmos/server/scheduler/fairshare"
)

// This file selects idle service replicas to stop for a service that has waiting requests and no
// replica. Unlike a preempted job, a stopped replica does not become pending again, so the caller
// scales the replica's service down instead of applying an eviction.

// ReplicaTurnover lists the replicas that need capacity and the replicas that can release capacity.
type ReplicaTurnover struct {
	Waiting []string               // IDs of the pending replicas that may replace idle replicas
	Idle    map[string]IdleReplica // by job ID
}

// IdleReplica describes a running replica that has no requests.
type IdleReplica struct {
	IdleMS      int64 // time since the last request
	StoppableMS int64 // earliest time at which the replica may be stopped, Unix milliseconds
	Surplus     int   // number of replicas that the replica's service has above its minimum
	Retiring    bool  // the service is already removing the replica; the other fields are unset
}

// Replacement is a set of idle replicas whose removal lets a pending replica start.
type Replacement struct {
	For  string   // ID of the pending replica
	Stop []string // IDs of the idle replicas
	// NotBeforeMS is the time at which the replicas may be stopped, in Unix milliseconds. If it is
	// 0, the caller must stop the replicas now, and the plan contains a claim on their resources.
	NotBeforeMS int64
}

const (
	// maxIdleSearchNodes limits the nodes that are each tried as the first node to clear.
	maxIdleSearchNodes = 128
	// protectedReplicaCost is the least cost of a replica that may not be stopped yet. It exceeds
	// the cost of any set of other replicas.
	protectedReplicaCost = 1e6
	// maxJobsAheadChecked limits the blocked jobs that are tested against the freed capacity.
	maxJobsAheadChecked = 64
)

// idleSearch holds the state of the search for one pending replica. The victims before firstIdle
// are attempts that end anyway. The other elements are idle replicas, longest idle first.
type idleSearch struct {
	*preemptionSearch
	firstIdle      int
	stoppedByGroup map[string]int // attempts that the plan already stops
}

// tryReplaceIdle searches for idle replicas to stop so that job i can start, and adds the result to
// the plan. It returns the number of replicas to stop now, or 0 if no claim was made.
func (sp *schedulingPass) tryReplaceIdle(i int) int {
	job, turnover := &sp.jobs[i], sp.snapshot.Turnover
	if turnover == nil || sp.policy.NoPreempt || sp.claims[job.ID] != nil || !slices.Contains(turnover.Waiting, job.ID) {
		return 0
	}
	inside, _, ok := sp.restrictToReservation(job.fixedAtSizeStep(0))
	if !ok {
		return 0
	}
	s := idleSearch{preemptionSearch: sp.newPreemptor(inside).newSearch(inside, inside), stoppedByGroup: map[string]int{}}
	if !s.collectIdleReplicas() {
		return 0
	}
	sp.placerForJob(job)
	s.buildTrial()
	if s.isSufficient(nil) {
		return 0 // the job starts once the leaving attempts have ended
	}
	chosen, ok := ChooseCheapestVictims(s.candidates(), s.searchOrders(), s.isSufficient)
	if !ok || s.overtakesOtherQueue(chosen) {
		return 0
	}
	r := Replacement{For: job.ID}
	for _, k := range chosen {
		run := s.idleAttempt(k)
		r.Stop = append(r.Stop, run.JobID)
		if at := s.stoppableMS(run); at > sp.snapshot.NowMS {
			r.NotBeforeMS = max(r.NotBeforeMS, at)
		}
	}
	if r.NotBeforeMS > 0 {
		sp.plan.Replacements = append(sp.plan.Replacements, r)
		return 0
	}
	if !s.placeAfterStopping(s.withLeaving(chosen)) {
		return 0
	}
	for _, k := range chosen {
		sp.markStopping(s.victims[s.firstIdle+k].run)
	}
	s.claimForJob(i, "replacing "+DescribeIdleReplicas(r.Stop))
	sp.plan.Replacements = append(sp.plan.Replacements, r)
	return len(r.Stop)
}

// DescribeIdleReplicas returns a phrase such as "the idle replica chat-1_0".
func DescribeIdleReplicas(ids []string) string {
	if len(ids) == 1 {
		return "the idle replica " + ids[0]
	}
	return "the idle replicas " + humanize.TruncatedList(ids, maxNamesShown)
}

// collectIdleReplicas fills s.victims, and reports whether the job may replace any idle replica.
func (s *idleSearch) collectIdleReplicas() bool {
	var idle []preemptionVictim
	for at := range s.snapshot.Running {
		run := &s.snapshot.Running[at]
		replica, listed := s.snapshot.Turnover.Idle[run.JobID]
		if !listed && !run.Ending {
			continue
		}
		v := preemptionVictim{run: at, leaf: s.attemptLeaf(at), frees: s.attemptResources(at), yields: true}
		switch {
		case s.stopped[run.JobID]:
			s.stoppedByGroup[run.Group]++
			s.victims = append(s.victims, v)
		case run.Ending || replica.Retiring:
			s.victims = append(s.victims, v)
		case run.NoPreempt || run.Priority > s.job.Priority:
		case v.leaf == s.leaf || !s.isProtected(fairshare.Portion{Attempt: at}, s.ownedAt):
			idle = append(idle, v)
		}
	}
	idleMS := func(v preemptionVictim) int64 {
		return s.snapshot.Turnover.Idle[s.snapshot.Running[v.run].JobID].IdleMS
	}
	slices.SortStableFunc(idle, func(a, b preemptionVictim) int { return cmp.Compare(idleMS(b), idleMS(a)) })
	s.firstIdle = len(s.victims)
	s.victims = append(s.victims, idle[:min(len(idle), maxVictimCandidates)]...)
	return len(idle) > 0
}

// idleAttempt returns the attempt of candidate k.
func (s *idleSearch) idleAttempt(k int) *RunningAttempt {
	return &s.snapshot.Running[s.victims[s.firstIdle+k].run]
}

// stoppableMS returns the earliest time at which an idle replica may be stopped.
func (s *idleSearch) stoppableMS(run *RunningAttempt) int64 {
	return max(s.snapshot.Turnover.Idle[run.JobID].StoppableMS, run.StartedMS+run.MinRunMS)
}

// candidates returns the cost of stopping each idle replica. The cost falls with the idle time.
func (s *idleSearch) candidates() []VictimCandidate {
	candidates := make([]VictimCandidate, len(s.victims)-s.firstIdle)
	for k := range candidates {
		run := s.idleAttempt(k)
		candidates[k].Cost = 1 / float64(1+s.snapshot.Turnover.Idle[run.JobID].IdleMS)
		if wait := s.stoppableMS(run) - s.snapshot.NowMS; wait > 0 {
			candidates[k] = VictimCandidate{Cost: protectedReplicaCost + float64(wait), Tier: 1}
		}
	}
	return candidates
}

// searchOrders returns the orders in which candidates are tried: by idle time, and for each node,
// with the replicas of that node first. A service may be able to lose only some of its idle
// replicas, and the longest-idle replicas may run on nodes that the job cannot use.
func (s *idleSearch) searchOrders() [][]int {
	var byIdleTime, protected []int
	for k := range len(s.victims) - s.firstIdle {
		if s.stoppableMS(s.idleAttempt(k)) > s.snapshot.NowMS {
			protected = append(protected, k)
		} else {
			byIdleTime = append(byIdleTime, k)
		}
	}
	byIdleTime = append(byIdleTime, protected...)
	var nodes []int32
	onNode := map[int32][]int{}
	for _, k := range byIdleTime {
		for _, part := range s.victims[s.firstIdle+k].frees {
			if onNode[part.node] == nil {
				nodes = append(nodes, part.node)
			}
			onNode[part.node] = append(onNode[part.node], k)
		}
	}
	orders := [][]int{s.withinSurplus(byIdleTime)}
	for _, node := range nodes[:min(len(nodes), maxIdleSearchNodes)] {
		orders = append(orders, s.withinSurplus(slices.Concat(onNode[node], byIdleTime)))
	}
	return orders
}

// withinSurplus returns the candidates in order, without duplicates and without the candidates
// whose removal would take a service below its minimum.
func (s *idleSearch) withinSurplus(order []int) []int {
	var kept []int
	seen, taken := map[int]bool{}, map[string]int{}
	for _, k := range order {
		run := s.idleAttempt(k)
		if !seen[k] && taken[run.Group]+s.stoppedByGroup[run.Group] < s.snapshot.Turnover.Idle[run.JobID].Surplus {
			seen[k] = true
			taken[run.Group]++
			kept = append(kept, k)
		}
	}
	return kept
}

// withLeaving returns the indexes in s.victims of the leaving attempts and of the candidates in set.
func (s *idleSearch) withLeaving(set []int) []int {
	victims := make([]int, 0, s.firstIdle+len(set))
	for i := range s.firstIdle {
		victims = append(victims, i)
	}
	for _, k := range set {
		victims = append(victims, s.firstIdle+k)
	}
	return victims
}

// isSufficient reports whether the candidates in set may all be stopped, and the job can then start.
func (s *idleSearch) isSufficient(set []int) bool {
	return len(s.withinSurplus(set)) == len(set) && s.fitsAfterEvicting(s.withLeaving(set))
}

// overtakesOtherQueue reports whether the job would take capacity from another queue although a
// blocked job of a different queue is ahead in the scheduling order and could use that capacity.
func (s *idleSearch) overtakesOtherQueue(set []int) bool {
	if !slices.ContainsFunc(set, func(k int) bool { return s.victims[s.firstIdle+k].leaf != s.leaf }) {
		return false
	}
	adjust := func(sign int64) {
		for _, k := range set {
			s.trial.adjustFreeAll(s.victims[s.firstIdle+k].frees, sign)
		}
	}
	for _, ahead := range s.blockedJobs[:min(len(s.blockedJobs), maxJobsAheadChecked)] {
		small := ahead.atSizeStep(0)
		if ahead.Queue == s.job.Queue || s.trial.gangFits(&small) {
			continue // a job that fits already is not blocked by the idle replicas
		}
		adjust(1)
		fits := s.trial.gangFits(&small)
		adjust(-1)
		if fits {
			return true
		}
	}
	return false
}

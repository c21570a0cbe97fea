package controller

import (
	"fmt"
	"slices"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
	"llmos/server/scheduler"
	"llmos/server/serving"
)

// This file predicts how many replicas a service has after an update or a drain. A forecast is a
// scheduling pass in which the replacements are pending.

// A PoolCheck reports whether a pending job would start on hosts that the node pools add.
type PoolCheck func(st *state.State, s scheduler.Snapshot, policy scheduler.Policy, jobID string) bool

// NoPools is the PoolCheck that considers only the existing nodes.
func NoPools(*state.State, scheduler.Snapshot, scheduler.Policy, string) bool { return false }

// replicaForecast is the input of a forecast. It does not refer to the controller.
type replicaForecast struct {
	st       *state.State
	snapshot scheduler.Snapshot
	policy   scheduler.Policy
	services []forecastService
}

type forecastService struct {
	serving.Replacement
	id      string
	desired int
	replica scheduler.Job // the template of the replacements
	jobIDs  []string      // of the pending replacements
}

// newReplicaForecast puts the replacements in the place of the services' pending replicas.
func (c *Controller) newReplicaForecast(services ...forecastService) *replicaForecast {
	c.syncView()
	pending, _, _ := c.schedulableJobs()
	pending = slices.Clone(pending)
	for i := range pending {
		pending[i].More = false // the pass must reach the replacements behind a long backlog
	}
	for i := range services {
		s := &services[i]
		pending = slices.DeleteFunc(pending, func(j scheduler.Job) bool { return j.Group == s.id })
		replica := s.replica
		replica.Group = s.id
		for range s.Missing {
			replica.Ordinal++
			replica.ID = fmt.Sprintf("%s_new%d", s.id, replica.Ordinal)
			s.jobIDs = append(s.jobIDs, replica.ID)
			pending = append(pending, replica)
		}
	}
	return &replicaForecast{st: c.st, snapshot: c.schedulerSnapshot(pending), policy: c.dryRunPolicy(), services: services}
}

// keep adds the capacity of the ending replicas to the capacity that their service keeps.
func (f *replicaForecast) keep(kept scheduler.KeptCapacity, ending []string) {
	var releases []allocationChange
	for _, id := range ending {
		for _, task := range replicaTasks(f.st, f.st.Job(id)) {
			releases = append(releases, allocationChange{replicaTask: task, sign: 1})
		}
	}
	var others []scheduler.KeptCapacity
	for _, k := range f.snapshot.Kept {
		if k.Group != kept.Group {
			others = append(others, k)
			continue
		}
		for _, amount := range k.Nodes {
			releases = append(releases, allocationChange{replicaTask: replicaTask{NodeAmount: amount}, sign: 1})
		}
	}
	kept.Nodes, kept.Limit = unusedReleases(releases)
	f.snapshot.Kept = append(others, kept)
}

// endReplicas releases the capacity of the replicas that are replaced.
func (f *replicaForecast) endReplicas() {
	var ending []string
	for _, s := range f.services {
		ending = append(ending, s.Ending...)
	}
	f.snapshot = f.snapshot.WithoutJobs(ending)
}

// minRunPatienceMS is how long an update can wait for the minimum run time of a victim. It is
// shorter than the time after which a blocked rollout fails.
const minRunPatienceMS = 90_000

// ageOtherJobs ends the minimum run times for which the update of a service can wait.
func (f *replicaForecast) ageOtherJobs(serviceID string) {
	f.snapshot.Running = slices.Clone(f.snapshot.Running)
	for i := range f.snapshot.Running {
		if run := &f.snapshot.Running[i]; run.Group != serviceID {
			run.StartedMS -= minRunPatienceMS
		}
	}
}

// maxForecastPasses limits the scheduling passes of one forecast.
const maxForecastPasses = 4

// run returns the shortfalls by service ID. One victim can free the capacity for several replicas,
// so run repeats the pass without the victims.
func (f *replicaForecast) run(getsHosts PoolCheck) map[string]*serving.Shortfall {
	next := *f
	for pass := 1; ; pass++ {
		plan := scheduler.Schedule(next.snapshot, next.policy)
		shortfalls := next.findShortfalls(plan, getsHosts)
		victims := next.findVictims(plan)
		if len(shortfalls) == 0 || len(victims) == 0 || pass == maxForecastPasses {
			return shortfalls
		}
		next.snapshot = next.snapshot.WithoutJobs(victims)
	}
}

// findVictims returns the IDs of the other jobs that a plan stops for the replacements.
func (f *replicaForecast) findVictims(plan *scheduler.Plan) (ids []string) {
	shrinks := map[string]bool{} // an elastic victim claims the capacity that it keeps
	for _, update := range plan.Claims {
		shrinks[update.JobID] = update.Claim != nil
	}
	for _, s := range f.services {
		for _, e := range plan.Evictions {
			if !shrinks[e.JobID] && f.st.Job(e.JobID).GetParent() != s.id && slices.Contains(s.jobIDs, e.For) {
				ids = append(ids, e.JobID)
			}
		}
	}
	return ids
}

func (f *replicaForecast) findShortfalls(plan *scheduler.Plan, getsHosts PoolCheck) map[string]*serving.Shortfall {
	shortfalls := map[string]*serving.Shortfall{}
	starting := plan.Starting()
	for _, s := range f.services {
		for _, e := range plan.Evictions {
			if f.st.Job(e.JobID).GetParent() == s.id && slices.Contains(s.jobIDs, e.For) {
				delete(starting, e.For) // the service gains nothing by preempting its own replica
			}
		}
	}
	for _, s := range f.services {
		blocked := slices.DeleteFunc(slices.Clone(s.jobIDs), func(id string) bool { return starting[id] })
		if len(blocked) == 0 || getsHosts(f.st, f.snapshot, f.policy, blocked[len(blocked)-1]) {
			continue
		}
		isForService := func(e scheduler.Eviction) bool { return slices.Contains(s.jobIDs, e.For) }
		if plan.PreemptionLimited && slices.ContainsFunc(plan.Evictions, isForService) {
			continue // later passes search for the remaining victims
		}
		reason, _ := plan.Explain(blocked[0])
		shortfalls[s.id] = &serving.Shortfall{Ready: s.Staying + s.Missing - len(blocked), Desired: s.desired, Cause: "next replica: " + reason.Text}
	}
	return shortfalls
}

// PrepareUpdateForecast prepares the forecast for an update of a service to spec. The replicas of
// keptRevision already have that spec. Any goroutine may call the returned function, once. Its
// result is nil if the service keeps its number of ready replicas.
func (c *Controller) PrepareUpdateForecast(serviceID string, spec *pb.JobSpec, keptRevision uint64, getsHosts PoolCheck) func() *serving.Shortfall {
	none := func() *serving.Shortfall { return nil }
	service := c.st.Job(serviceID)
	if service == nil {
		return none
	}
	desired := int(min(max(service.Serving.Replicas, spec.Service.ReplicasMin), spec.Service.ReplicasMax))
	stays := func(r *serving.Replica) bool { return r.Job.Replica.Revision == keptRevision }
	replacement := serving.PlanReplacement(c.serviceSnapshot(service).Replicas, desired, stays)
	if replacement.Missing == 0 {
		return none
	}
	f := c.newReplicaForecast(forecastService{Replacement: replacement, id: serviceID, desired: desired, replica: c.dryRunJob(spec, service.User)})
	f.keep(newKeptCapacity(service, spec), replacement.Ending)
	return func() *serving.Shortfall {
		f.endReplicas()
		f.ageOtherJobs(serviceID)
		shortfall := f.run(getsHosts)[serviceID]
		if node := findDrainedNode(f.st, replacement.Ending); shortfall != nil && node != nil {
			shortfall.Cause = fmt.Sprintf("node %s is drained; %s", node.Name, shortfall.Cause)
		}
		return shortfall
	}
}

// findDrainedNode returns a drained node on which one of the jobs has a task, or nil.
func findDrainedNode(st *state.State, jobIDs []string) *pb.Node {
	for _, id := range jobIDs {
		for task := range st.JobTasks(id, st.Job(id).Epoch) {
			if n := st.Node(task.NodeId); n.GetDrain() != nil {
				return n
			}
		}
	}
	return nil
}

// PrepareDrainForecast is like PrepareUpdateForecast for a drain that moves replicas. The result
// has a warning for each service whose replicas cannot move before they stop.
func (c *Controller) PrepareDrainForecast(drain *pb.DrainNode, getsHosts PoolCheck) func() []string {
	stops := drain.Drain.GetStopAtMs() > 0
	onNode := map[string]bool{}
	var serviceIDs []string
	for task := range c.st.NodeTasks(drain.NodeId) {
		if r := c.st.Job(task.JobId); state.IsReplica(r) && state.IsActiveReplica(r) {
			onNode[r.Id] = true
			serviceIDs = append(serviceIDs, r.Parent)
		}
	}
	if len(serviceIDs) == 0 {
		return func() []string { return nil }
	}
	var services []forecastService
	var outages []string
	stays := func(r *serving.Replica) bool { return !onNode[r.Job.Id] && r.LeavingNode == "" }
	slices.Sort(serviceIDs)
	for _, id := range slices.Compact(serviceIDs) {
		service := c.st.Job(id)
		if mounts := state.VolumeMounts(service.Spec); len(mounts) > 0 {
			outages = append(outages, fmt.Sprintf("service %s is unavailable while its replica moves, because volume %s has one writer",
				id, mounts[0].Name))
		}
		desired := int(service.Serving.Replicas)
		replacement := serving.PlanReplacement(c.serviceSnapshot(service).Replicas, desired, stays)
		services = append(services, forecastService{Replacement: replacement, id: id, desired: desired, replica: c.dryRunJob(service.Spec, service.User)})
	}
	f := c.newReplicaForecast(services...)
	f.drainNode(drain.NodeId)
	return func() []string { return append(outages, f.drainWarnings(stops, getsHosts)...) }
}

func (f *replicaForecast) drainNode(id string) {
	f.snapshot.Nodes = slices.Clone(f.snapshot.Nodes)
	for i := range f.snapshot.Nodes {
		if n := &f.snapshot.Nodes[i]; n.ID == id {
			n.Drained = true
		}
	}
}

// drainWarnings compares the forecasts before and after the moving replicas have stopped. stops is
// false for a drain without a deadline.
func (f *replicaForecast) drainWarnings(stops bool, getsHosts PoolCheck) (warnings []string) {
	before := f.run(getsHosts)
	if len(before) == 0 {
		return nil
	}
	f.endReplicas()
	after := f.run(getsHosts)
	for _, s := range f.services {
		first := before[s.id]
		final := after[s.id]
		switch {
		case first == nil:
		case final == nil && first.Ready > s.Staying: // each move frees the quota for the next move
		case !stops:
			warnings = append(warnings, fmt.Sprintf("the drain will wait for service %s, because the other nodes can run only %s", s.id, first))
		case final != nil:
			warnings = append(warnings, fmt.Sprintf("the drain leaves service %s with %s", s.id, final))
		default:
			warnings = append(warnings, fmt.Sprintf("until the replacements are ready, the drain leaves service %s with %s", s.id, first))
		}
	}
	return warnings
}

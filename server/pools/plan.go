package pools

import (
	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
	"llmos/server/scheduler"
)

// plan is what one scan has decided.
type plan struct {
	demand   demand
	idle     idleTimes
	changes  []*pb.ChangePool
	newHosts map[string][]*pb.PoolHostTrial // the work of each host to request, by pool
}

// planScan decides which hosts the pools judge, release and request. idle comes from the previous scan.
func planScan(st *state.State, s scheduler.Snapshot, policy scheduler.Policy, idle idleTimes, servers []*pb.ServerStatus, nowMS int64) *plan {
	d := findDemand(st, s, policy, nowMS)
	trials := judgeTrials(st, s.Pending, &d, nowMS)
	for _, id := range trials.suspectNodes { // a release before the verdict would hide the failure
		d.neededNodes[id] = true
	}
	next := &plan{demand: d, idle: idle.update(st, d.neededNodes, nowMS), newHosts: map[string][]*pb.PoolHostTrial{}}
	for p := range st.Pools() {
		name := p.Spec.Name
		c := countHosts(st, p, nowMS)
		minHosts, maxHosts := state.PoolLimits(p)
		belowMinimum := minHosts - c.usable
		missingPlaces := max(d.laterHosts[name], belowMinimum) - max(maxHosts-c.live, 0)
		next.idle.markReplaced(st, replaceableNodes(st, p, nowMS), missingPlaces)
		if trials.suspectPools[name] {
			continue
		}
		work := d.newHosts[name]
		for len(work) < belowMinimum {
			work = append(work, &pb.PoolHostTrial{})
		}
		next.newHosts[name] = work[:min(len(work), headroom(p, c, nowMS))]
	}
	next.changes = append(trials.changes, planReleases(st, next.idle, servers, nowMS)...)
	return next
}

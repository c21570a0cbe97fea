package controller

import (
	"cmp"
	"iter"
	"slices"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/rankaddr"
)

// This file keeps Assignment.peer_hosts up to date. A main job, the replicas of its services and its
// spares are peers, which reach each other under every network policy.

// mainJobID returns the ID of the job to which a replica or a spare belongs, or else j's own ID.
func mainJobID(j *pb.Job) string {
	if owner := state.JobOwner(j); owner.Relation == state.Spare {
		return owner.JobID
	}
	return cmp.Or(state.RunOwnerID(j), j.GetId())
}

// canHavePeers reports whether j is a replica or a spare of another job, or can have such jobs.
func canHavePeers(j *pb.Job) bool {
	return len(j.GetSpec().GetServices()) > 0 || j.GetSpec().GetSpares() > 0 || mainJobID(j) != j.GetId()
}

// placedEpoch returns the epoch of j's current attempt, or 0 if j has none.
func placedEpoch(j *pb.Job) uint64 {
	if j == nil || j.State == pb.JobState_JOB_STATE_PENDING || state.IsJobFinished(j.State) {
		return 0
	}
	return j.Epoch
}

// replicasAndSpares iterates over the peers of a main job.
func replicasAndSpares(st *state.State, mainID string) iter.Seq[*pb.Job] {
	return func(yield func(*pb.Job) bool) {
		for service := range st.OwnedJobs(state.OwnerLink{JobID: mainID, Relation: state.Service}) {
			for replica := range st.Replicas(service.Id) {
				if !yield(replica) {
					return
				}
			}
		}
		for spare := range st.OwnedJobs(state.OwnerLink{JobID: mainID, Relation: state.Spare}) {
			if !yield(spare) {
				return
			}
		}
	}
}

func hasNetworkPolicy(st *state.State, j *pb.Job) bool {
	return state.RulesForQueue(st, state.JobQueue(j.GetSpec())).Network != pb.NetworkReach_NETWORK_REACH_ALL
}

// peerHostsCache holds the lists for one state, because many tasks get the same list.
type peerHostsCache struct {
	computedFrom *state.State
	lists        map[peerHostsKey]*pb.PeerHosts
}

// peerHostsKey identifies a list. The list for the main job's own tasks omits that job's hosts, so
// the assignments of a gang do not grow with the gang.
type peerHostsKey struct {
	mainID       string
	includesMain bool
}

// peerHosts returns Assignment.peer_hosts for a task of j. The caller must not modify the result.
func (c *Controller) peerHosts(j *pb.Job) *pb.PeerHosts {
	if !hasNetworkPolicy(c.st, j) {
		return nil
	}
	if !canHavePeers(j) {
		return &pb.PeerHosts{}
	}
	cache := &c.peerLists
	if cache.computedFrom != c.st {
		*cache = peerHostsCache{computedFrom: c.st, lists: map[peerHostsKey]*pb.PeerHosts{}}
	}
	mainID := mainJobID(j)
	key := peerHostsKey{mainID: mainID, includesMain: mainID != j.Id}
	if cache.lists[key] == nil {
		cache.lists[key] = listPeerHosts(c.st, key)
	}
	return cache.lists[key]
}

func listPeerHosts(st *state.State, key peerHostsKey) *pb.PeerHosts {
	var hosts []string
	addHosts := func(j *pb.Job) {
		selectsInterface := rankaddr.SelectsInterface(j.GetSpec())
		for t := range st.JobTasks(j.GetId(), placedEpoch(j)) {
			hosts = rankaddr.AppendTaskHosts(hosts, st.Node(t.NodeId), selectsInterface)
		}
	}
	if key.includesMain {
		addHosts(st.Job(key.mainID))
	}
	for peer := range replicasAndSpares(st, key.mainID) {
		addHosts(peer)
	}
	slices.Sort(hosts)
	return &pb.PeerHosts{Hosts: slices.Compact(hosts)}
}

// haveSameTaskHosts reports whether two records of a node give the same entries to the lists.
func haveSameTaskHosts(a, b *pb.Node) bool {
	return a == b || slices.Equal(rankaddr.AppendTaskHosts(nil, a, true), rankaddr.AppendTaskHosts(nil, b, true))
}

// noteMovedJob records that the hosts of j have changed.
func (found *stateChanges) noteMovedJob(j *pb.Job) {
	if canHavePeers(j) {
		found.movedPeers = append(found.movedPeers, mainJobID(j))
	}
}

// indexPeerJob records the nodes of a newly placed job that can have peers. The state's own index omits
// ended tasks, whose hosts stay in the lists until the attempt ends.
func (s *schedulerView) indexPeerJob(st *state.State, j *pb.Job) {
	if placedEpoch(j) == 0 || !canHavePeers(j) {
		return
	}
	isOutdated := func(id string) bool { return id == j.Id || placedEpoch(st.Job(id)) == 0 }
	for t := range st.JobTasks(j.Id, j.Epoch) {
		if e := s.nodeByID[t.NodeId]; e != nil {
			e.peerJobs = append(slices.DeleteFunc(e.peerJobs, isOutdated), j.Id)
		}
	}
}

// noteMovedNode records that the hosts of a node have changed, or that the node has been removed.
func (found *stateChanges) noteMovedNode(st *state.State, e *nodeEntry) {
	for _, id := range e.peerJobs {
		if j := st.Job(id); placedEpoch(j) != 0 {
			found.noteMovedJob(j)
		}
	}
}

// markPeerHostsStale makes the sessions check the lists of the given main jobs and their peers.
func (c *Controller) markPeerHostsStale(mainIDs []string) {
	slices.Sort(mainIDs)
	for _, id := range slices.Compact(mainIDs) {
		c.markTasksForPeerCheck(c.st.Job(id))
		for peer := range replicasAndSpares(c.st, id) {
			c.markTasksForPeerCheck(peer)
		}
	}
}

func (c *Controller) markTasksForPeerCheck(j *pb.Job) {
	if placedEpoch(j) == 0 || !hasNetworkPolicy(c.st, j) {
		return
	}
	for t := range c.st.JobTasks(j.Id, j.Epoch) {
		if s := c.sessions[t.NodeId]; s != nil && s.tasks[t.Id] != nil {
			s.tasks[t.Id].needsPeerCheck = true
			c.markSessionDirty(s)
		}
	}
}

// checkPeerHosts reports whether the hosts of a task's peers differ from the list last sent. It
// compares the lists only once after each call of markPeerHostsStale.
func (c *Controller) checkPeerHosts(k *agentTask, t *pb.Task) (changed bool) {
	if !k.needsPeerCheck {
		return false
	}
	k.needsPeerCheck = false
	return !slices.Equal(k.sentPeerHosts, c.peerHosts(c.st.Job(t.JobId)).GetHosts())
}

package controller

import (
	"crypto/sha256"
	"maps"
	"slices"
	"time"

	"llmos/fsm/state"
	"llmos/proto/ganglist"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/stored"
)

// This file builds the lists that all tasks of an attempt share, such as the addresses of the ranks and the
// parts of the checkpoint. An assignment of a large gang only refers to the list. One node requests the list
// from the leader, and the other nodes fetch it from each other along a tree.

const (
	// gangListLifetime is how long the leader reuses a list. The list names the holders of the checkpoint's
	// parts, which can change.
	gangListLifetime = 30 * time.Second
	// gangListFanout is the number of nodes that fetch a list from one node.
	gangListFanout = 16
)

// GangListRequested reports that an agent could not get the list of an attempt from another node.
type GangListRequested struct {
	NodeID  string
	Session uint64
	Request *pb.GangListRequest
}

func (GangListRequested) isEvent() {}

// gangCache holds the gangs that are larger than Config.MaxInlineGang.
type gangCache map[attemptID]*gangInfo

// gangInfo holds what the tasks of one attempt share.
type gangInfo struct {
	id        attemptID
	resume    resumeSource
	list      *pb.GangList
	needs     map[string]stored.Ref // the content in list, by digest
	isLarge   bool
	expiresAt time.Duration

	// The remaining fields are set when they are first needed.
	encoded []byte
	refs    map[string]*pb.GangListRef // by node ID
}

// findGang returns the gang of a task. reach is the network policy of the task's queue.
func (c *Controller) findGang(j *pb.Job, t *pb.Task, reach pb.NetworkReach) *gangInfo {
	id := attemptID{t.JobId, t.Epoch}
	previous := c.gangs[id]
	if previous != nil && c.now < previous.expiresAt {
		return previous
	}
	attempt := c.st.Attempt(t.JobId, t.Epoch)
	gang := &gangInfo{id: id, resume: c.findResumeSource(j, attempt), isLarge: attempt.GetWorldSize() > c.cfg.MaxInlineGang}
	arrays := c.findArrayInputs(j.GetSpec())
	gang.isLarge = gang.isLarge || arrays.isLarge()
	gang.needs = arrays.needs
	gang.list = &pb.GangList{
		ArrayOutputs:  arrays.outputs,
		ResumeParts:   c.sharedResumeParts(gang.resume),
		LostResume:    gang.resume.lostPoint(),
		Peers:         peersByFramework(c.st, j.GetSpec(), t),
		KeeperRanks:   attempt.GetKeeperRanks(),
		RoleAddresses: roleAddresses(c.st, j.GetSpec(), attempt),
		Reachable:     c.guard.ReachableHosts(c.st, t, reach),
	}
	if parts := gang.list.ResumeParts; len(parts) > 0 {
		gang.needs = needsByDigest(&pb.Assignment{ResumeParts: parts})
		maps.Copy(gang.needs, arrays.needs)
	}
	if previous != nil && maps.Equal(previous.needs, gang.needs) {
		gang.needs = previous.needs // each task keeps its map, so all tasks must share one
	}
	if gang.isLarge {
		if c.gangs == nil {
			c.gangs = gangCache{}
		}
		gang.expiresAt = c.now + gangListLifetime
		c.gangs[id] = gang
	}
	return gang
}

func needsByDigest(a *pb.Assignment) map[string]stored.Ref {
	refs := stored.Needs(a)
	needs := make(map[string]stored.Ref, len(refs))
	for _, ref := range refs {
		needs[ref.Digest] = ref
	}
	return needs
}

// removeExpired frees the memory of the expired gangs. An attempt that has not ended keeps its needs.
func (cache gangCache) removeExpired(st *state.State, now time.Duration) {
	for id, gang := range cache { // unordered: each entry is handled independently
		attempt := st.Attempt(id.job, id.epoch)
		switch {
		case now < gang.expiresAt:
		case attempt == nil || attempt.State == pb.AttemptState_ATTEMPT_STATE_ENDED:
			delete(cache, id)
		default:
			*gang = gangInfo{needs: gang.needs}
		}
	}
}

// assignGangList adds the gang's list to an assignment, or a reference to the list.
func (c *Controller) assignGangList(s *session, a *pb.Assignment, gang *gangInfo) {
	if !gang.isLarge || ganglist.IsEmpty(gang.list) {
		ganglist.Expand(a, gang.list)
		return
	}
	var ref *pb.GangListRef
	if s.needsGangList(a.Task) {
		ref = c.gangListRefs(gang)[s.node]
	}
	if ref == nil {
		ref = &pb.GangListRef{}
	}
	ganglist.Compact(a, gang.list, ref)
}

// needsGangList reports whether the agent has yet to prepare a task.
func (s *session) needsGangList(t *pb.Task) bool {
	isReady := s.tasks[t.Id] != nil && s.tasks[t.Id].ready
	return t.State == pb.TaskState_TASK_STATE_ASSIGNED && t.Desired == pb.TaskDesired_TASK_DESIRED_RUN && !isReady
}

// gangListRefs arranges the nodes that need the list in a tree. The root has no entry. An outbound-only
// node without a network group is always a leaf, because a server would have to relay its data.
func (c *Controller) gangListRefs(gang *gangInfo) map[string]*pb.GangListRef {
	if gang.refs != nil {
		return gang.refs
	}
	var senders, leaves []*pb.Node
	listed := map[string]bool{}
	for t := range c.st.JobTasks(gang.id.job, gang.id.epoch) {
		s, n := c.sessions[t.NodeId], c.st.Node(t.NodeId)
		if n == nil || listed[n.Id] || s != nil && !s.needsGangList(t) {
			continue
		}
		listed[n.Id] = true
		if s != nil && (n.Unreached == "" || n.NetworkGroup != "") {
			senders = append(senders, n)
		} else {
			leaves = append(leaves, n)
		}
	}
	gang.refs = map[string]*pb.GangListRef{}
	if len(senders) == 0 {
		return gang.refs
	}
	digest := sha256.Sum256(c.encodeGangList(gang))
	for i, n := range slices.Concat(senders[1:], leaves) {
		parent := senders[i/gangListFanout%len(senders)]
		gang.refs[n.Id] = &pb.GangListRef{
			Sha256: digest[:],
			Source: &pb.CheckpointSource{NodeId: parent.Id, Addr: parent.Addr},
			Depth:  gang.refs[parent.Id].GetDepth() + 1,
		}
	}
	return gang.refs
}

func (c *Controller) encodeGangList(gang *gangInfo) []byte {
	if gang.encoded != nil {
		return gang.encoded
	}
	if c.cfg.AttemptKey != nil {
		salt := sha256.Sum256(c.cfg.AttemptKey(gang.id.job, gang.id.epoch))
		gang.list.Salt = salt[:]
	}
	gang.encoded = ganglist.Encode(gang.list)
	return gang.encoded
}

// sendGangList answers the request of a node that has a task of the attempt. An agent repeats its request
// until the answer arrives, so repeated requests are ignored for a while.
func (c *Controller) sendGangList(ev GangListRequested) {
	s := c.currentSession(ev.NodeID, ev.Session)
	if s == nil || s.phase != phaseLive {
		return
	}
	c.syncView()
	for t := range c.st.NodeTasks(s.node) {
		k, j := s.tasks[t.Id], c.st.Job(t.JobId)
		if k == nil || j == nil || t.JobId != ev.Request.GetJobId() || t.Epoch != ev.Request.GetEpoch() {
			continue
		}
		if c.now < k.nextListAt {
			return
		}
		k.nextListAt = c.now + gangListLifetime
		gang := c.findGang(j, t, state.RulesForQueue(c.st, state.JobQueue(j.GetSpec())).Network)
		list := &pb.EncodedGangList{JobId: t.JobId, Epoch: t.Epoch, Data: c.encodeGangList(gang)}
		c.sendToAgent(s, &pb.ServerMessage{Message: &pb.ServerMessage_GangList{GangList: list}})
		return
	}
}

package controller

import (
	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/slurm"
)

const (
	maxNodeListBytes   = 4 << 10 // every task of a gang receives the list
	maxCachedNodeLists = 256
)

// nodeListCache holds the node lists of recent attempts, so that the cost of dispatching a gang stays
// linear in the gang's size.
type nodeListCache map[attemptID]nodeList

type attemptID struct {
	job   string
	epoch uint64
}

// nodeList describes the nodes of an attempt.
type nodeList struct {
	folded string // empty if the list exceeds maxNodeListBytes
	count  int32
}

// hookContext returns the facts for the prolog and the epilog of a task, or nil if the task's node has
// neither hook.
func (c *Controller) hookContext(s *session, t *pb.Task, j *pb.Job) *pb.HookContext {
	if !s.inventory.GetHasTaskHooks() {
		return nil
	}
	nodes := c.attemptNodeList(attemptID{t.JobId, t.Epoch})
	h := &pb.HookContext{ClusterName: c.st.Cluster().GetName(), NodeList: nodes.folded, NodeCount: nodes.count, RestartCount: c.st.RestartCount(j)}
	h.JobKey = state.HookJobKey(state.HookRoot(c.st.Job, j))
	for _, f := range c.st.Node(t.NodeId).GetHookFailures() {
		if f.OverLimit {
			h.OverLimit = append(h.OverLimit, f.JobKey)
		}
	}
	return h
}

func (c *Controller) attemptNodeList(id attemptID) nodeList {
	if list, ok := c.nodeLists[id]; ok {
		return list
	}
	var names []string
	seen := map[string]bool{}
	for t := range c.st.JobTasks(id.job, id.epoch) {
		if !seen[t.NodeId] {
			seen[t.NodeId] = true
			names = append(names, c.st.Node(t.NodeId).GetName())
		}
	}
	list := nodeList{count: int32(len(names))}
	if folded := slurm.FoldHosts(names); len(folded) <= maxNodeListBytes {
		list.folded = folded
	}
	if c.nodeLists == nil || len(c.nodeLists) >= maxCachedNodeLists {
		c.nodeLists = nodeListCache{}
	}
	c.nodeLists[id] = list
	return list
}

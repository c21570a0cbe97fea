//go:build !race

package simulation

import (
	"maps"
	"slices"
	"time"

	"llmos/agent/reconcile"
	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/removal"
)

// This file plans the removal and the maintenance of nodes, and checks that a planned removal loses
// no task, no content and no log.

// maxPlannedDrains leaves at least one permanent node in service.
const maxPlannedDrains = 2

// operator holds the planned drains of permanent nodes.
type operator struct {
	drains map[string]*plannedDrain // by node ID
}

type plannedDrain struct {
	maintenance string // empty if the node is removed after the drain
	stopAfter   time.Duration
	plainUntil  time.Duration // if set, the drain stops no task and is undone at this time
}

func (c *cluster) operatorEventKinds() []EventKind {
	return []EventKind{
		{Name: "change-pool", Every: 90 * time.Second, Until: usersUntil, Do: c.cloud.changePool},
		{Name: "plain-drain", Every: 4 * time.Minute, Until: usersUntil, Do: c.planPlainDrain},
		{Name: "plan-drain", Every: 100 * time.Second, Until: usersUntil, Do: func() { c.planDrain(Pick(c.World, c.nodes...)) }},
	}
}

// operate continues the planned drains, and sometimes drains a node with orphans. It runs once per second.
func (c *cluster) operate() {
	if c.Leader == nil {
		return
	}
	n := Pick(c.World, c.nodes...)
	if c.Now() < usersUntil && c.OneIn(4) && len(c.State().Node(n.id).GetStrays()) > 0 {
		c.planDrain(n)
	}
	for _, id := range slices.Sorted(maps.Keys(c.operator.drains)) {
		c.continueDrain(c.nodeByID(id), c.operator.drains[id])
	}
}

func (c *cluster) planDrain(n *node) {
	record := c.State().Node(n.id)
	if n.destroyed || n.poolHost != "" || record == nil || record.Drain != nil || len(c.operator.drains) >= maxPlannedDrains {
		return
	}
	c.operator.drains[n.id] = &plannedDrain{maintenance: Pick(c.World, "", "driver"), stopAfter: Pick(c.World, 0, 0, 20*time.Second)}
}

// continueDrain takes the next step of a plan.
func (c *cluster) continueDrain(n *node, plan *plannedDrain) {
	st := c.State()
	record := st.Node(n.id)
	switch {
	case n.destroyed:
		delete(c.operator.drains, n.id)
	case c.Now() < plan.plainUntil:
	case plan.plainUntil > 0: // administer undoes the drain
		delete(c.operator.drains, n.id)
	case record.GetState() != pb.NodeState_NODE_STATE_READY || !c.IsConnected(n.id):
	case record.Drain.GetStopAtMs() == 0 || record.Drain.Maintenance != plan.maintenance: // a restore can undo the drain
		result := c.commitText(`drain_node {node_id: %q, maintenance: %q, drain {stop_at_ms: %d}}`, n.id, plan.maintenance, time.Now().Add(plan.stopAfter).UnixMilli())
		if result.Fault != nil {
			delete(c.operator.drains, n.id)
		}
	case c.Now() < c.faults.restoredAt+reconnectTime:
	default:
		c.finishDrain(n, plan, st.RemovalLoss(record))
	}
}

// finishDrain replaces or maintains a drained node if nothing would be lost.
func (c *cluster) finishDrain(n *node, plan *plannedDrain, loss *pb.RemovalLoss) {
	st := c.State()
	switch {
	case len(removal.DescribeWork(loss)) > 0:
	case removal.Describe(loss) != "" || loss.StoredContent != nil:
		c.promises.checkNoTaskRuns(st, n)
	case plan.maintenance != "":
		c.Logf("maintained %s", n.id)
		c.promises.checkRemoval(st, n)
		c.commitText(`drain_node {node_id: %q, maintenance: %q}`, n.id, plan.maintenance)
		delete(c.operator.drains, n.id)
	default:
		c.Logf("retired %s", n.id)
		c.shutDown(st, n)
		c.addNode("")
	}
}

// shutDownReleasedHosts ends the nodes that the pool has removed with commands.
func (c *cluster) shutDownReleasedHosts(before *state.State, commands []*pb.Command, results []*pb.Result) {
	for i, result := range results {
		change := commands[i].GetChangePool()
		if !change.GetRelease() || result.Fault != nil {
			continue
		}
		if n := c.nodeByID(before.PoolHost(change.Name).NodeId); !n.destroyed {
			c.Logf("released %s", n.id)
			c.shutDown(before, n)
		}
	}
}

// shutDown erases a node whose removal was decided in st.
func (c *cluster) shutDown(st *state.State, n *node) {
	p := c.promises
	if st.Node(n.id).State == pb.NodeState_NODE_STATE_READY {
		p.checkRemoval(st, n)
	} else { // the servers can protect only the content of an unreachable node
		p.checkContentSurvives(st, n)
		p.recordDestruction(n)
	}
	n.destroy()
	for digest := range p.exposed {
		if _, isContent := c.labels[digest]; isContent && n.store.has([]byte(digest)) && c.countCopies([]byte(digest)) == 0 {
			p.lost[digest] = true
		}
	}
}

// recordDestruction records the copies that a fault is about to destroy. Other nodes may rely on
// those copies until the servers notice the fault.
func (p *promises) recordDestruction(n *node) {
	for id := range n.logs.copies {
		p.exposed[id] = true
	}
	for _, ref := range n.store.refs {
		p.exposed[string(ref.checkpoint.ManifestSha256)] = true
	}
}

// checkRemoval fails if the host of n has a task, or the last copy of a log or of content.
func (p *promises) checkRemoval(st *state.State, n *node) {
	c := p.c
	p.checkNoTaskRuns(st, n)
	for _, id := range slices.Sorted(maps.Keys(n.logs.copies)) {
		hasCopy := func(other *node) bool { return other != n && !other.destroyed && other.logs.copies[id] != nil }
		if !p.exposed[id] && !slices.ContainsFunc(c.nodes, hasCopy) {
			c.Failf("the planned removal of %s loses the log of %s", n.id, id)
		}
	}
	p.checkContentSurvives(st, n)
}

// checkNoTaskRuns fails if n runs a task that the servers have not given up as lost.
func (p *promises) checkNoTaskRuns(st *state.State, n *node) {
	for _, t := range n.tasks {
		if t.Phase == reconcile.Running && st.Task(t.id()).GetState() != pb.TaskState_TASK_STATE_LOST {
			p.c.Failf("the planned removal of %s would kill %s", n.id, t.id())
		}
	}
}

// checkContentSurvives requires another copy of each artifact version on n, and of each job's newest
// checkpoint. A recorded copy that a fault has destroyed also counts.
func (p *promises) checkContentSurvives(st *state.State, n *node) {
	p.c.volumes.checkRemoval(st, n)
	check := func(digest []byte, holders []string) {
		hasCopy := func(other *node) bool { return other != n && !other.destroyed && other.store.hasRef(digest) }
		isExcused := p.exposed[string(digest)] && len(holders) > 1
		if n.store.hasRef(digest) && !isExcused && !slices.ContainsFunc(p.c.nodes, hasCopy) {
			p.c.Failf("the planned removal of %s loses %s", n.id, p.c.labels[string(digest)])
		}
	}
	for v := range st.NodeArtifacts(n.id) {
		if v.Store.GetStoredMs() == 0 && v.Image == nil { // llmos imports an image again
			check(v.ManifestSha256, v.NodeIds)
		}
	}
	for k := range st.NodeCheckpoints(n.id) {
		newest := state.NewestUsableStep(st.SavedSteps(k.JobId))
		if newest != nil && newest.Main() == k && state.IsNewerThanStored(newest, st.Job(k.JobId).GetStore().GetNewest()) {
			check(k.ManifestSha256, k.NodeIds)
		}
	}
}

//go:build !race

package simulation

import (
	"slices"
	"time"

	"llmos/agent/reconcile"
	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
)

// reconnectTime is how long the administrator waits for the reports of the nodes after a restore.
const reconnectTime = 15 * time.Second

// faultKind is one kind of fault. inject returns a function that heals the fault, or nil.
type faultKind struct {
	name   string
	inject func(*cluster, *node) (heal func())
}

var faultKinds = []faultKind{
	{"fail-task", failTask}, {"restart-agent", restartAgent}, {"destroy-host", destroyHost}, {"partition-node", partitionNode},
	{"drain-node", drainNode}, {"lose-leader", loseLeader}, {"restore-backup", restoreBackup},
	{"reclaim-host", reclaimHost}, {"announce-reclaim", announceReclaim}, {"break-prolog", breakProlog},
}

// backup is a backup of the state, with the model's bill at that time.
type backup struct {
	*state.State
	bill bill
}

type faultState struct {
	active  ActiveFaults
	backups []backup
	// disconnectedAt is the last time at which a permanent node had no session.
	disconnectedAt time.Duration
	restoredAt     time.Duration
}

func (c *cluster) faultEventKinds() (kinds []EventKind) {
	interval := Setting(c.World, "fault-interval", 10*time.Second, 25*time.Second, 80*time.Second)
	for _, kind := range faultKinds {
		kinds = append(kinds, EventKind{Name: kind.name, Every: interval * time.Duration(len(faultKinds)), Until: faultsUntil,
			Grid: interval - TickInterval, Do: func() { c.injectOn(kind, Pick(c.World, c.nodes...)) }})
	}
	return kinds
}

func (c *cluster) injectOn(kind faultKind, n *node) {
	if n.destroyed {
		return
	}
	c.Logf("%s %s", kind.name, n.id)
	c.promises.moves.excuse()
	c.faults.active.Add(c.World, kind.name+" "+n.id, kind.inject(c, n))
}

func (c *cluster) takeBackups() {
	if c.HappensAboutEvery(20*time.Second) && !c.State().Cluster().Paused {
		c.faults.backups = append(c.faults.backups, backup{c.State(), c.bill.clone()})
	}
}

func failTask(c *cluster, n *node) func() {
	running := slices.DeleteFunc(slices.Clone(n.tasks), func(t *task) bool { return t.Phase != reconcile.Running })
	if len(running) > 0 {
		Pick(c.World, running...).end(&pb.TaskReport{State: pb.TaskState_TASK_STATE_FAILED, ExitCode: 1})
	}
	return nil
}

func restartAgent(_ *cluster, n *node) func() {
	n.stopAgent()
	return n.startAgent
}

// destroyHost erases a node's disk. An empty node later replaces a permanent node.
func destroyHost(c *cluster, n *node) func() {
	c.promises.recordDestruction(n)
	n.destroy()
	c.promises.excuseLostContent()
	if n.poolHost != "" {
		return nil
	}
	return func() { c.addNode("") }
}

func partitionNode(c *cluster, n *node) func() {
	n.partitions++
	c.Disconnect(n.id)
	return func() { n.partitions-- }
}

func drainNode(_ *cluster, n *node) func() {
	n.drains++
	return func() { n.drains-- }
}

func loseLeader(c *cluster, _ *node) func() {
	if c.Leader == nil {
		return nil
	}
	c.loseLeader()
	if c.OneIn(4) {
		return c.electLeader
	}
	c.electLeader()
	return nil
}

func restoreBackup(c *cluster, _ *node) func() {
	backups := c.faults.backups
	if len(backups) == 0 || c.Leader == nil {
		return nil
	}
	backup := Pick(c.World, backups[max(len(backups)-2, 0):]...)
	c.Logf("restored from %.2f", time.UnixMilli(backup.TimeMS()).Sub(c.Start).Seconds())
	c.loseLeader()
	c.RestoreBackup(backup.State)
	c.bill = backup.bill.clone()
	c.faults.disconnectedAt = c.Now()
	c.faults.restoredAt = c.Now()
	c.electLeader()
	c.cloud.deleteUnknownHosts()
	for _, n := range c.nodes {
		if n.agent != nil { // an agent restarts when it sees a new generation
			n.stopAgent()
			n.startAgent()
		}
	}
	c.promises.recordRestore()
	c.volumes.recordRestore(backup.State)
	c.sites.mayDiverge = true
	return nil
}

// administer drains nodes, removes destroyed nodes, and resumes a restored cluster once the nodes have
// reconnected.
func (c *cluster) administer() {
	st := c.State()
	for _, n := range c.nodes {
		record := st.Node(n.id)
		switch {
		case n.destroyed && record != nil && c.needsRemoval(record) && c.OneIn(30):
			c.commitText(`remove_node {node_id: %q}`, n.id)
		case n.destroyed || n.poolHost != "":
		case !c.IsConnected(n.id):
			c.faults.disconnectedAt = c.Now()
		case c.operator.drains[n.id] != nil:
		case n.drains > 0 && record != nil && record.Drain == nil:
			c.commitText(`drain_node {node_id: %q, drain {stop_at_ms: %d}}`, n.id, time.Now().UnixMilli())
		case n.drains == 0 && record.GetDrain() != nil && !record.Drain.ForHook:
			c.commitText(`drain_node {node_id: %q}`, n.id)
		}
	}
	if st.Cluster().Paused && c.Now() > c.faults.disconnectedAt+reconnectTime {
		c.commitText(`change_cluster {resume: true, stop_strays: %t, user: "admin"}`, c.OneIn(2))
	}
	if meta := c.State().Cluster(); meta.Generation > 1 && !meta.Paused && !meta.StopStrays && c.OneIn(60) {
		c.commitText(`change_cluster {stop_strays: true, user: "admin"}`)
	}
}

// needsRemoval reports whether only the administrator can remove a dead node. A pool releases its
// own nodes, unless the release would lose data.
func (c *cluster) needsRemoval(n *pb.Node) bool {
	loss := c.State().RemovalLoss(n)
	return n.PoolHost == "" || loss.Content != nil || loss.Logs > 0
}

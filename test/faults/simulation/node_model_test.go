//go:build !race

package simulation

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"llmos/agent/hooks"
	"llmos/agent/reconcile"
	pb "llmos/proto/llmos/v1"
)

// node models a host. It implements Host.
type node struct {
	c        *cluster
	id       string
	rack     string
	site     int                       // identifies the node's NAT router; 0 if the node has none
	poolHost string                    // empty for a permanent node
	agent    *Agent                    // nil while the agent is down
	tasks    []*task                   // sorted by ID
	observed []*reconcile.ObservedTask // of tasks
	store    *storeModel
	logs     logModel
	prolog   prologModel
	volumes  volumeModel

	hasBadGPU  bool
	departure  *pb.Departure
	taskLimits reconcile.Departure
	destroyed  bool
	partitions int
	drains     int

	disconnectedAt time.Duration // the last time at which the node had no session
}

func (c *cluster) addNode(poolHost string) *node {
	n := &node{c: c, id: fmt.Sprint("n-", len(c.nodes)), poolHost: poolHost}
	n.rack = fmt.Sprint("r", len(c.nodes)%2)
	n.store = &storeModel{n: n, refs: map[refKey]*storedRef{}, unreported: map[string]time.Duration{}}
	n.logs.copies = map[string]*logCopy{}
	n.volumes.n = n
	c.nodes = append(c.nodes, n)
	n.startAgent()
	return n
}

func (c *cluster) nodeByID(id string) *node {
	return c.nodes[slices.IndexFunc(c.nodes, func(n *node) bool { return n.id == id })]
}

func (n *node) startAgent() {
	if n.agent == nil && !n.destroyed {
		n.agent = NewAgent(n.c.Servers, n.id, n)
		n.agent.SetDeparture(n.taskLimits)
		n.logs.restart()
		n.volumes.restart()
		n.store.reportAll()
	}
}

func (n *node) stopAgent() {
	n.agent = nil
	n.disconnectedAt = n.c.Now()
	n.store.toFetch = nil
	n.store.copying = nil
	n.c.Disconnect(n.id)
}

func (n *node) destroy() {
	n.stopAgent()
	n.destroyed = true
	n.tasks = nil
	n.observed = nil
}

func (n *node) isReachable() bool { return n.agent != nil && n.partitions == 0 }

func (n *node) tick() {
	if !n.c.IsConnected(n.id) {
		n.disconnectedAt = n.c.Now()
		n.store.postponeExpiry()
	}
	if n.agent == nil {
		return
	}
	for _, t := range n.tasks {
		t.tick()
	}
	n.agent.Receive(n.partitions == 0)
	n.store.tick()
	n.volumes.tick()
	n.handOverLogs()
	n.expirePrologFailures()
	n.agent.Send()
}

func (n *node) Inventory() *pb.Node {
	inventory := NewInventory(n.id, n.id)
	inventory.Labels = map[string]string{rackLabel: n.rack}
	inventory.TaskUser = "train"
	inventory.BoundsNetwork = true
	inventory.CheckpointTrees = n.c.usesTrees
	inventory.Sandbox = &pb.NodeSandbox{RootAgent: true, TrustedQueues: []string{"team"}}
	inventory.KeySha256 = anyDigest
	inventory.Departure = n.departure
	inventory.LocalData = n.localData()
	inventory.HasTaskHooks = true
	inventory.HookFailures = n.prolog.reports()
	inventory.HookFailure = hooks.Summary(inventory.HookFailures)
	inventory.Engine = n.containerEngine()
	n.addSiteAddress(inventory)
	if n.hasBadGPU {
		inventory.Devices[0].Health = pb.DeviceHealth_DEVICE_HEALTH_FAILED
	}
	return inventory
}

func (n *node) Tasks() []*reconcile.ObservedTask { return n.observed }

func (n *node) findTask(id string) (index int, found bool) {
	return slices.BinarySearchFunc(n.tasks, id, func(t *task, id string) int { return cmp.Compare(t.id(), id) })
}

func (n *node) TaskReport(id string) *pb.TaskReport {
	i, _ := n.findTask(id)
	return n.tasks[i].report()
}

func (n *node) Execute(action reconcile.Action) {
	i, found := n.findTask(action.TaskID)
	if !found {
		observed := reconcile.ObservedTask{Assignment: action.Assignment, Phase: reconcile.Starting}
		n.tasks = slices.Insert(n.tasks, i, &task{ObservedTask: observed, n: n, since: n.c.Now()})
		n.observed = slices.Insert(n.observed, i, &n.tasks[i].ObservedTask)
	}
	switch t := n.tasks[i]; action.Kind {
	case reconcile.Start:
	case reconcile.Release:
		t.Released = true
		t.startProgram()
	case reconcile.SkipStart, reconcile.Stop:
		n.c.promises.checkStop(t)
		t.stop()
	case reconcile.Kill:
		t.Killed = true
	case reconcile.Clean:
		n.tasks = slices.Delete(n.tasks, i, i+1)
		n.observed = slices.Delete(n.observed, i, i+1)
	default:
		n.c.Failf("the simulation does not implement the action %s", action.Kind)
	}
}

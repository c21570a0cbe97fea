//go:build !race

package content_test

import (
	"context"
	"fmt"
	"log/slog"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"time"

	"llmos/agent/content"
	"llmos/agent/content/restore"
	"llmos/agent/reconcile"
	"llmos/agent/taskenv"
	pb "llmos/proto/llmos/v1"
	sim "llmos/test/faults/simulation"
)

// simNode simulates a host. The tasks and the directory survive a restart of the agent.
type simNode struct {
	w         *simulation
	id, dir   string
	tasks     map[string]*simTask
	destroyed bool
	machine   string
	fullDisk  int // number of faults that leave no space for replicas
	cutOff    int // number of faults that separate the node from the servers

	*simAgent // nil while the agent is down
}

// simAgent is the state of one agent process.
type simAgent struct {
	ctx      context.Context
	cancel   context.CancelFunc
	manager  *content.Manager
	restorer *restore.Restorer
	*sim.Agent
	fetches  []*pendingFetch
	fetching bool // a fetch pass is in progress
}

func (w *simulation) addNode() {
	id := fmt.Sprint("n-", len(w.nodes))
	n := &simNode{w: w, id: id, dir: filepath.Join(w.TempDir, id), tasks: map[string]*simTask{}}
	n.machine = fmt.Sprint("machine-", len(w.nodes)/w.agentsPerMachine)
	w.FailOnError(os.MkdirAll(filepath.Join(n.dir, "tmpfs"), 0o755))
	w.nodes = append(w.nodes, n)
	n.startAgent()
}

func (w *simulation) nodeByID(id string) *simNode {
	return w.nodes[slices.IndexFunc(w.nodes, func(n *simNode) bool { return n.id == id })]
}

func (n *simNode) startAgent() {
	if n.simAgent != nil || n.destroyed {
		return
	}
	a := &simAgent{Agent: sim.NewAgent(n.w.servers, n.id, n)}
	a.ctx, a.cancel = context.WithCancel(context.Background())
	var err error
	a.manager, err = content.NewManager(content.ManagerOptions{Dir: filepath.Join(n.dir, "store"), MemoryDir: filepath.Join(n.dir, "tmpfs"),
		Site: taskenv.Site{NodeName: n.id, TasksDir: filepath.Join(n.dir, "tasks")}, Log: slog.New(slog.DiscardHandler),
		Report: a.Outbox.PutCheckpointReport, Fetch: a.queueFetch})
	n.w.FailOnError(err)
	a.manager.Store.Reserve = 0
	a.restorer = restore.New(a.manager, restore.Options{})
	n.simAgent = a
	for id, t := range n.tasks {
		if t.Phase == reconcile.Starting {
			delete(n.tasks, id) // the agent starts the task again
		}
	}
}

func (n *simNode) stopAgent() {
	if n.simAgent == nil {
		return
	}
	n.cancel()
	runUntilBlocked()
	n.manager.Close()
	n.simAgent = nil
	n.w.servers.Disconnect(n.id)
}

func (n *simNode) tick() {
	n.runTasks()
	if n.simAgent == nil {
		return
	}
	n.Receive(n.cutOff == 0)
	n.runContentManagerPasses()
	n.Send()
}

func (n *simNode) Inventory() *pb.Node { return sim.NewInventory(n.id, n.machine) }

func (n *simNode) Tasks() (tasks []*reconcile.ObservedTask) {
	for _, t := range n.sortedTasks() {
		tasks = append(tasks, &t.ObservedTask)
	}
	return tasks
}

func (n *simNode) TaskReport(id string) *pb.TaskReport { return n.tasks[id].statusReport() }

func (n *simNode) AcknowledgeContent(saved []*pb.CheckpointReport, unknown []*pb.Checkpoint) {
	n.manager.MarkAcked(saved, unknown...)
}

func (n *simNode) SetHoldings(holdings *pb.Holdings, isFirst bool) {
	if isFirst {
		n.manager.ReportUnlisted(holdings)
	}
	n.manager.SetWantedHoldings(holdings)
	n.w.oracle.recordHoldings(n, holdings)
}

func (n *simNode) sortedTasks() (tasks []*simTask) {
	for _, id := range slices.Sorted(maps.Keys(n.tasks)) {
		tasks = append(tasks, n.tasks[id])
	}
	return tasks
}

func (n *simNode) Execute(action reconcile.Action) {
	switch t := n.tasks[action.TaskID]; action.Kind {
	case reconcile.Start:
		n.stageTask(n.addTask(action.Assignment))
	case reconcile.SkipStart:
		n.addTask(action.Assignment).endWithReport(&pb.TaskReport{State: pb.TaskState_TASK_STATE_STOPPED})
	case reconcile.Release:
		t.Released = true
		n.startProgram(t)
	case reconcile.Stop:
		t.endWithReport(&pb.TaskReport{State: pb.TaskState_TASK_STATE_STOPPED})
	case reconcile.Clean:
		delete(n.tasks, action.TaskID)
		n.w.FailOnError(os.RemoveAll(n.taskDir(t)))
	default:
		n.w.Failf("the simulation does not implement the action %s", action.Kind)
	}
}

func (n *simNode) runContentManagerPasses() {
	if a := n.simAgent; !a.fetching && n.w.HappensAboutEvery(time.Second) {
		a.fetching = true
		go func() {
			a.manager.FetchPass(a.ctx)
			a.fetching = false
		}()
		runUntilBlocked()
	}
	if n.w.HappensAboutEvery(2 * time.Second) {
		n.manager.MaintenancePass(n.ctx)
	}
	n.advanceFetches()
}

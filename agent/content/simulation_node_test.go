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
	"strings"
	"time"

	"llmos/agent/content"
	"llmos/agent/reconcile"
	"llmos/agent/serverconn"
	"llmos/agent/taskenv"
	"llmos/proto/compat"
	pb "llmos/proto/llmos/v1"
	"llmos/server/controller"
)

// simNode simulates a host. The tasks and the directory survive a restart of the agent.
type simNode struct {
	w         *simulation
	id, dir   string
	tasks     map[string]*simTask
	seenIndex uint64
	destroyed bool
	machine   string
	fullDisk  int // number of faults that leave no space for replicas
	cutOff    int // number of faults that separate the node from the servers

	*simAgent // nil while the agent is down
	session   *simSession
}

// simAgent is the state of one agent process.
type simAgent struct {
	ctx      context.Context
	cancel   context.CancelFunc
	manager  *content.Manager
	outbox   *serverconn.Outbox
	desired  reconcile.DesiredState
	assigned map[string]*pb.Assignment
	strays   []*pb.Stray
	fetches  []*pendingFetch
	fetching bool // a fetch pass is in progress
}

// simSession holds the messages that are in flight between an agent and the leader.
type simSession struct {
	id       uint64
	toAgent  []*pb.ServerMessage
	toLeader []controller.Event
}

func (w *simulation) addNode() {
	id := fmt.Sprint("n-", len(w.nodes))
	n := &simNode{w: w, id: id, dir: filepath.Join(w.dir, id), tasks: map[string]*simTask{}}
	n.machine = fmt.Sprint("machine-", len(w.nodes)/w.agentsPerMachine)
	w.failOnError(os.MkdirAll(filepath.Join(n.dir, "tmpfs"), 0o755))
	w.nodes = append(w.nodes, n)
	n.startAgent()
}

func (w *simulation) nodeByID(id string) *simNode {
	return w.nodes[slices.IndexFunc(w.nodes, func(n *simNode) bool { return n.id == id })]
}

func (w *simulation) withoutTempDir(text string) string { return strings.ReplaceAll(text, w.dir, "") }

func (n *simNode) startAgent() {
	if n.simAgent != nil || n.destroyed {
		return
	}
	a := &simAgent{outbox: serverconn.NewOutbox(), assigned: map[string]*pb.Assignment{},
		desired: reconcile.DesiredState{Forget: map[string]bool{}, LastServerContact: time.Now()}}
	a.ctx, a.cancel = context.WithCancel(context.Background())
	var err error
	a.manager, err = content.NewManager(content.ManagerOptions{Dir: filepath.Join(n.dir, "store"), MemoryDir: filepath.Join(n.dir, "tmpfs"),
		Site: taskenv.Site{NodeName: n.id, TasksDir: filepath.Join(n.dir, "tasks")}, Log: slog.New(slog.DiscardHandler),
		Report: a.outbox.PutCheckpointReport, Fetch: a.queueFetch})
	n.w.failOnError(err)
	a.manager.Store.Reserve = 0
	n.simAgent = a
	for id, t := range n.tasks {
		if t.Unreported, t.Acknowledged = true, false; t.Phase == reconcile.Starting {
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
	n.closeSession()
}

// closeSession drops the messages in flight. The leader notices only sometimes.
func (n *simNode) closeSession() {
	s := n.session
	if n.session = nil; s != nil && n.w.oneIn(2) {
		n.w.servers.stepController(controller.SessionClosed{NodeID: n.id, Session: s.id})
	}
}

func (n *simNode) tick() {
	n.runTasks()
	if n.simAgent == nil {
		return
	}
	if n.session == nil && n.cutOff == 0 && n.w.servers.leader != nil && n.w.happensAboutEvery(time.Second) {
		n.connect()
	}
	for n.session != nil && len(n.session.toAgent) > 0 && !n.w.oneIn(4) {
		m := n.session.toAgent[0]
		n.session.toAgent = n.session.toAgent[1:]
		n.handleServerMessage(m)
	}
	n.reconcileTasks()
	n.runContentManagerPasses()
	n.sendMessages()
}

func (n *simNode) nodeProto() *pb.Node {
	d := &pb.Node{Id: n.id, Name: n.id, Addr: n.id + ":7300", BootId: n.machine, CpuMilli: 8000, MemoryBytes: 64 << 30, PortMin: 20000, PortMax: 20099, Strays: n.strays}
	for i := range int32(2) {
		d.Devices = append(d.Devices, &pb.Device{Id: fmt.Sprintf("%s.%d", n.id, i), Kind: "gpu", Vendor: "scripted", Model: "H100-80GB",
			MemoryBytes: 80 << 30, Health: pb.DeviceHealth_DEVICE_HEALTH_OK, Index: i})
	}
	return d
}

func (n *simNode) connect() {
	n.w.servers.sessions++
	n.outbox.ResetForNewSession()
	cluster := n.w.servers.state().Cluster()
	hello := &pb.Hello{Node: n.nodeProto(), ClusterId: simulatedClusterID, Protocol: compat.ProtocolVersion, SeenIndex: n.seenIndex,
		Generation: cluster.Generation, GenerationTag: cluster.GenerationTag}
	for _, t := range n.sortedTasks() {
		hello.Tasks = append(hello.Tasks, t.statusReport())
	}
	n.session = &simSession{id: n.w.servers.sessions}
	n.session.toLeader = []controller.Event{controller.SessionOpened{NodeID: n.id, Session: n.session.id, Hello: hello}}
}

func (n *simNode) sendMessages() {
	s := n.session
	if s == nil {
		return
	}
	if m := n.outbox.TakeReports(); m != nil {
		s.toLeader = append(s.toLeader, controller.ReportsReceived{NodeID: n.id, Session: s.id, Seq: m.Seq, Reports: m.Reports, Checkpoints: m.Checkpoints})
	} else if len(s.toLeader) == 0 && n.w.oneIn(2) {
		s.toLeader = append(s.toLeader, controller.HeartbeatReceived{NodeID: n.id})
	}
	for n.session == s && len(s.toLeader) > 0 && !n.w.oneIn(4) {
		event := s.toLeader[0]
		s.toLeader = s.toLeader[1:]
		n.w.servers.stepController(event)
	}
}

// handleServerMessage handles a message as the agent's session does.
func (n *simNode) handleServerMessage(m *pb.ServerMessage) {
	n.desired.LastServerContact = time.Now()
	if ack := m.GetAcknowledge(); ack != nil {
		tasks, saved := n.outbox.Acknowledge(ack.Seq)
		n.manager.MarkAcked(saved, ack.Unknown...)
		for _, r := range tasks {
			if t := n.tasks[r.TaskId]; t != nil && !t.Unreported && t.statusReport().State == r.State {
				t.Acknowledged = true
			}
		}
	}
	d := m.GetDesired()
	if d == nil {
		return
	}
	if d.Full {
		clear(n.assigned)
		n.desired.Complete, n.desired.Orphans = true, map[string]bool{}
		for _, id := range d.Strays {
			n.desired.Orphans[id] = true
		}
	}
	for _, a := range d.Assignments {
		n.assigned[a.Task.Id] = a
	}
	for _, id := range d.Forget {
		if delete(n.assigned, id); n.tasks[id] != nil {
			n.desired.Forget[id] = true
		}
	}
	n.seenIndex = max(n.seenIndex, d.Index)
	if d.Holdings != nil {
		if d.Full {
			n.manager.ReportUnlisted(d.Holdings)
		}
		n.manager.SetWantedHoldings(d.Holdings)
		n.w.oracle.recordHoldings(n, d.Holdings)
	}
}

func (n *simNode) sortedTasks() (tasks []*simTask) {
	for _, id := range slices.Sorted(maps.Keys(n.tasks)) {
		tasks = append(tasks, n.tasks[id])
	}
	return tasks
}

// reconcileTasks executes the actions of reconcile.Plan, as the agent's supervisor does.
func (n *simNode) reconcileTasks() {
	n.desired.Assignments = nil
	for _, id := range slices.Sorted(maps.Keys(n.assigned)) {
		n.desired.Assignments = append(n.desired.Assignments, n.assigned[id])
	}
	var observed []reconcile.ObservedTask
	for _, t := range n.sortedTasks() {
		observed = append(observed, t.ObservedTask)
	}
	for _, action := range reconcile.Plan(n.desired, observed, time.Now()).Actions {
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
		case reconcile.Report:
			t.Unreported = false
			n.outbox.PutTaskReport(t.statusReport())
		case reconcile.Clean:
			delete(n.tasks, action.TaskID)
			delete(n.desired.Forget, action.TaskID)
			n.outbox.RemoveTask(action.TaskID)
			n.w.failOnError(os.RemoveAll(n.taskDir(t)))
		default:
			n.w.failf("the simulation does not implement the action %s", action.Kind)
		}
	}
	n.reportOrphanTasks()
}

// reportOrphanTasks tells the leader about running tasks that a restored state does not contain.
func (n *simNode) reportOrphanTasks() {
	var strays []*pb.Stray
	for _, t := range n.sortedTasks() {
		if n.desired.Orphans[t.id()] && t.Phase != reconcile.Ended {
			strays = append(strays, &pb.Stray{TaskId: t.id(), DeviceIds: t.devices()})
		}
	}
	if n.session != nil && !slices.EqualFunc(strays, n.strays, func(a, b *pb.Stray) bool { return a.TaskId == b.TaskId }) {
		n.strays = strays
		n.session.toLeader = append(n.session.toLeader, controller.InventoryChanged{NodeID: n.id, Node: n.nodeProto()})
	}
}

func (n *simNode) runContentManagerPasses() {
	if a := n.simAgent; !a.fetching && n.w.happensAboutEvery(time.Second) {
		a.fetching = true
		go func() {
			a.manager.FetchPass(a.ctx)
			a.fetching = false
		}()
		runUntilBlocked()
	}
	if n.w.happensAboutEvery(2 * time.Second) {
		n.manager.MaintenancePass(n.ctx)
	}
	n.advanceFetches()
}

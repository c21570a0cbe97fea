package simulation

import (
	"cmp"
	"fmt"
	"hash/crc32"
	"maps"
	"math"
	"slices"
	"time"

	"llmos/agent/reconcile"
	"llmos/agent/serverconn"
	"llmos/proto/compat"
	"llmos/proto/ganglist"
	pb "llmos/proto/llmos/v1"
	"llmos/server/controller"
	"llmos/transport/sessionmsg"
)

// session holds the messages that are in flight between an agent and the leader.
type session struct {
	id       uint64
	toAgent  []*pb.ServerMessage
	toLeader []controller.Event
	joiner   sessionmsg.DesiredJoiner
}

// A Host has the tasks and the content of a node. Both survive a restart of the agent.
type Host interface {
	Inventory() *pb.Node
	Tasks() []*reconcile.ObservedTask // sorted by ID
	TaskReport(id string) *pb.TaskReport
	// Execute performs any action but Report.
	Execute(reconcile.Action)
	// AcknowledgeContent handles committed content reports. The servers rejected the unknown content.
	AcknowledgeContent(saved []*pb.CheckpointReport, unknown []*pb.Checkpoint)
	SetHoldings(holdings *pb.Holdings, isFirst bool)
}

// A Prober is a Host that can be outbound only.
type Prober interface {
	Reaches(*pb.NetworkProbe) bool
}

// Agent is the session and the supervisor of one agent process, with the real outbox and reconciler.
type Agent struct {
	Outbox   *serverconn.Outbox
	Assigned map[string]*pb.Assignment // by task ID
	// LogHandover is the leader's latest instruction, or nil.
	LogHandover *pb.LogHandover
	// VolumeOrders is the leader's latest list, or nil.
	VolumeOrders *pb.VolumeOrders

	servers   *Servers
	nodeID    string
	host      Host
	desired   reconcile.DesiredState
	orphans   []*pb.Stray
	gangLists map[string]*pb.GangList // by attemptName

	isOutdated bool // the session reported an old release, so the node gets no new tasks

	// The reconciler runs again when the tasks differ from planned, or at planAt.
	planned []reconcile.ObservedTask
	planAt  time.Time
}

// NewAgent starts an agent process on host.
func NewAgent(servers *Servers, nodeID string, host Host) *Agent {
	for _, t := range host.Tasks() {
		t.Unreported = true
		t.Acknowledged = false
	}
	return &Agent{Outbox: serverconn.NewOutbox(), Assigned: map[string]*pb.Assignment{}, servers: servers, nodeID: nodeID, host: host,
		gangLists: map[string]*pb.GangList{},
		desired:   reconcile.DesiredState{Forget: map[string]bool{}, LastServerContact: time.Now()}}
}

// IsConnected reports whether a node has a session.
func (s *Servers) IsConnected(nodeID string) bool { return s.sessions[nodeID] != nil }

func (s *Servers) hasOldAgents() bool {
	return s.options.HasOldAgents && s.w.Now() < s.options.FaultsUntil
}

// Disconnect drops a node's messages in flight. The leader notices only sometimes.
func (s *Servers) Disconnect(nodeID string) {
	closed := s.sessions[nodeID]
	delete(s.sessions, nodeID)
	if closed != nil && s.w.OneIn(2) {
		s.step(controller.SessionClosed{NodeID: nodeID, Session: closed.id})
	}
}

func (a *Agent) session() *session { return a.servers.sessions[a.nodeID] }

// Receive connects if the agent can reach the servers, handles some messages and reconciles the tasks.
func (a *Agent) Receive(canConnect bool) {
	w := a.servers.w
	if a.isOutdated && !a.servers.hasOldAgents() { // the agent is upgraded
		a.isOutdated = false
		a.servers.Disconnect(a.nodeID)
	}
	if a.session() == nil && canConnect && a.servers.Leader != nil && w.HappensAboutEvery(time.Second) {
		a.connect()
	}
	for s := a.session(); s != nil && len(s.toAgent) > 0 && !w.OneIn(4); {
		m := s.toAgent[0]
		s.toAgent = s.toAgent[1:]
		a.planAt = time.Time{}
		a.desired.LastServerContact = time.Now()
		a.handleAcknowledgment(m.GetAcknowledge())
		if m.GetDesired() != nil {
			a.handleDesired(s.joiner.Add(m.GetDesired()))
		}
		a.handleGangList(m.GetGangList())
		if probe := m.GetNetworkProbe(); probe != nil {
			result := &pb.NetworkProbeResult{Id: probe.Id, Reached: a.host.(Prober).Reaches(probe)}
			s.toLeader = append(s.toLeader, controller.NetworkProbeDone{NodeID: a.nodeID, Session: s.id, Result: result})
		}
		a.LogHandover = cmp.Or(m.GetLogHandover(), a.LogHandover)
		a.VolumeOrders = cmp.Or(m.GetVolumes(), a.VolumeOrders)
	}
	if a.session() != nil { // the servers answer heartbeats
		a.desired.LastServerContact = time.Now()
	}
	a.reconcileTasks()
	a.reportOrphans()
}

func (a *Agent) inventory() *pb.Node {
	node := a.host.Inventory()
	node.Strays = a.orphans
	return node
}

func (a *Agent) connect() {
	a.Outbox.ResetForNewSession()
	cluster := a.servers.State().Cluster()
	hello := &pb.Hello{Node: a.inventory(), ClusterId: clusterID, Protocol: compat.ProtocolVersion, Generation: cluster.Generation, GenerationTag: cluster.GenerationTag}
	for _, t := range a.host.Tasks() {
		hello.Tasks = append(hello.Tasks, a.host.TaskReport(t.Assignment.Task.Id))
	}
	a.servers.lastSession++
	a.isOutdated = a.servers.hasOldAgents() && a.servers.lastSession%3 == 0
	if a.isOutdated {
		hello.Protocol = 2 // release 0.9
	}
	opened := controller.SessionOpened{NodeID: a.nodeID, Session: a.servers.lastSession, Hello: hello}
	a.servers.sessions[a.nodeID] = &session{id: opened.Session, toLeader: []controller.Event{opened}}
}

// Send passes some messages to the leader.
func (a *Agent) Send() {
	s := a.session()
	if s == nil {
		return
	}
	w := a.servers.w
	if m := a.Outbox.TakeReports(); m != nil {
		s.toLeader = append(s.toLeader, controller.ReportsReceived{NodeID: a.nodeID, Session: s.id, Seq: m.Seq, Reports: m.Reports, Checkpoints: m.Checkpoints})
	} else if len(s.toLeader) == 0 && w.Now()%time.Second < TickInterval {
		s.toLeader = append(s.toLeader, controller.HeartbeatReceived{NodeID: a.nodeID})
	}
	for a.session() == s && len(s.toLeader) > 0 && !w.OneIn(4) {
		event := s.toLeader[0]
		s.toLeader = s.toLeader[1:]
		a.servers.step(event)
	}
}

func (a *Agent) findTask(id string) *reconcile.ObservedTask {
	for _, t := range a.host.Tasks() {
		if t.Assignment.Task.Id == id {
			return t
		}
	}
	return nil
}

func (a *Agent) handleAcknowledgment(ack *pb.Acknowledge) {
	if ack == nil {
		return
	}
	tasks, saved := a.Outbox.Acknowledge(ack.Seq)
	a.host.AcknowledgeContent(saved, ack.Unknown)
	for _, r := range tasks {
		if t := a.findTask(r.TaskId); t != nil && !t.Unreported && a.host.TaskReport(r.TaskId).State == r.State {
			t.Acknowledged = true
		}
	}
}

func (a *Agent) handleDesired(d *pb.Desired) {
	if d == nil {
		return
	}
	if d.Full {
		clear(a.Assigned)
		a.desired.Complete = true
		a.desired.Orphans = map[string]bool{}
		for _, id := range d.Strays {
			a.desired.Orphans[id] = true
		}
	}
	for _, assignment := range d.Assignments {
		a.Assigned[assignment.Task.Id] = assignment
		a.completeAssignment(assignment)
	}
	for _, id := range d.Forget {
		delete(a.Assigned, id)
		if a.findTask(id) != nil {
			a.desired.Forget[id] = true
		}
	}
	a.desired.Assignments = nil
	for _, id := range slices.Sorted(maps.Keys(a.Assigned)) {
		a.desired.Assignments = append(a.desired.Assignments, a.Assigned[id])
	}
	if d.Holdings != nil {
		a.host.SetHoldings(d.Holdings, d.Full)
	}
}

// completeAssignment adds the gang's list to an assignment, or requests the list. The simulated nodes do
// not reach each other, so each falls back to the leader.
func (a *Agent) completeAssignment(assignment *pb.Assignment) {
	task := assignment.Task
	if assignment.GangList == nil {
		return
	}
	if list := a.gangLists[attemptName(task.JobId, task.Epoch)]; list != nil {
		ganglist.Expand(assignment, list)
	} else if s := a.session(); s != nil && a.findTask(task.Id) == nil {
		request := &pb.GangListRequest{JobId: task.JobId, Epoch: task.Epoch}
		s.toLeader = append(s.toLeader, controller.GangListRequested{NodeID: a.nodeID, Session: s.id, Request: request})
	}
}

func attemptName(job string, epoch uint64) string { return fmt.Sprint(job, "/", epoch) }

func (a *Agent) handleGangList(encoded *pb.EncodedGangList) {
	if encoded == nil {
		return
	}
	list, err := ganglist.Decode(encoded.Data)
	a.servers.w.FailOnError(err)
	a.gangLists[attemptName(encoded.JobId, encoded.Epoch)] = list
	for _, assignment := range a.desired.Assignments {
		if assignment.GangList != nil && assignment.Task.JobId == encoded.JobId && assignment.Task.Epoch == encoded.Epoch {
			ganglist.Expand(assignment, list)
		}
	}
}

// reconcileTasks executes the actions of reconcile.Plan, as the agent's supervisor does.
func (a *Agent) reconcileTasks() {
	now := time.Now()
	tasks := a.host.Tasks()
	isSame := func(t *reconcile.ObservedTask, planned reconcile.ObservedTask) bool { return *t == planned }
	if now.Before(a.planAt) && slices.EqualFunc(tasks, a.planned, isSame) {
		return
	}
	a.planned = a.planned[:0]
	for _, t := range tasks {
		a.planned = append(a.planned, *t)
	}
	plan := reconcile.Plan(a.desired, a.planned, now)
	a.planAt = cmp.Or(plan.NextDeadline, now.Add(math.MaxInt64))
	if len(plan.Actions) > 0 {
		a.planAt = now
	}
	for _, action := range plan.Actions {
		switch action.Kind {
		case reconcile.Report:
			a.findTask(action.TaskID).Unreported = false
			a.Outbox.PutTaskReport(a.host.TaskReport(action.TaskID))
			continue
		case reconcile.Clean:
			delete(a.desired.Forget, action.TaskID)
			a.Outbox.RemoveTask(action.TaskID)
		}
		a.host.Execute(action)
	}
}

// reportOrphans tells the leader about running tasks that a restored state does not contain.
func (a *Agent) reportOrphans() {
	if len(a.desired.Orphans) == 0 && len(a.orphans) == 0 {
		return
	}
	var orphans []*pb.Stray
	for _, t := range a.host.Tasks() {
		if !a.desired.Orphans[t.Assignment.Task.Id] || t.Phase == reconcile.Ended {
			continue
		}
		orphan := &pb.Stray{TaskId: t.Assignment.Task.Id}
		for _, grant := range t.Assignment.Allocation.Devices {
			orphan.DeviceIds = append(orphan.DeviceIds, grant.DeviceId)
		}
		orphans = append(orphans, orphan)
	}
	if a.session() != nil && !slices.EqualFunc(orphans, a.orphans, func(x, y *pb.Stray) bool { return x.TaskId == y.TaskId }) {
		a.orphans = orphans
		a.ReportInventory()
	}
}

// ReportInventory sends the host's inventory. Without a session, the next hello has the inventory.
func (a *Agent) ReportInventory() {
	if s := a.session(); s != nil {
		s.toLeader = append(s.toLeader, controller.InventoryChanged{NodeID: a.nodeID, Node: a.inventory()})
	}
}

// SetDeparture limits how long the tasks may run.
func (a *Agent) SetDeparture(d reconcile.Departure) {
	a.desired.Departure = d
	a.planAt = time.Time{}
}

// NewInventory describes a node with two GPUs.
func NewInventory(id, machine string) *pb.Node {
	node := &pb.Node{Id: id, Name: id, Addr: id + ":7300", BootId: machine, CpuMilli: 8000, MemoryBytes: 64 << 30, PortMin: 20000, PortMax: 20099}
	node.Addresses = []string{fmt.Sprintf("2001:db8::%x", uint16(crc32.ChecksumIEEE([]byte(id)))|1)}
	node.TaskNetwork = &pb.TaskNetwork{Interfaces: []*pb.TaskInterface{{Name: "eth0", Address: node.Addresses[0]}}, RdmaDevices: []string{"mlx5_0"}}
	for i := range int32(2) {
		node.Devices = append(node.Devices, &pb.Device{Id: fmt.Sprintf("%s.%d", id, i), Kind: "gpu", Vendor: "scripted", Model: "H100-80GB",
			MemoryBytes: 80 << 30, Health: pb.DeviceHealth_DEVICE_HEALTH_OK, Index: i})
	}
	return node
}

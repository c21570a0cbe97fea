package controller_test

import (
	"fmt"
	"maps"
	"math/rand"
	"slices"
	"time"

	"llmos/proto/compat"
	pb "llmos/proto/llmos/v1"
	"llmos/server/controller"
)

// fakeAgent simulates an agent that follows the agent protocol. Its journal survives restarts, and
// its messages can be delayed but not reordered.
type fakeAgent struct {
	node    string
	session uint64 // 0 if the agent is not connected
	inbox   []*pb.ServerMessage
	outbox  []controller.Event
	seq     uint64
	unacked map[uint64]bool
	tasks   map[string]*fakeTask
}

type fakeTask struct {
	epoch   uint64
	state   pb.TaskState
	devices []string
	serves  bool // true for a service replica, which is healthy while it runs and never exits by itself
}

// clusterSimulation simulates a cluster of one controller and several fake agents. A random seed
// determines proposal outcomes, delays and failures. The test fails at the first violated
// invariant.
type clusterSimulation struct {
	*testController
	random        *rand.Rand
	agents        []*fakeAgent
	started       map[string]bool // keyed by task ID
	next          uint64
	faultsStopped bool // true once fault injection has stopped
}

func (w *clusterSimulation) findAgent(node string) *fakeAgent {
	for _, a := range w.agents {
		if a.node == node {
			return a
		}
	}
	return nil
}

func (w *clusterSimulation) connectAgent(a *fakeAgent) {
	w.next++
	a.session, a.seq, a.inbox, a.outbox, a.unacked = w.next, 0, nil, nil, map[uint64]bool{}
	hello := &pb.Hello{Node: makeNode(a.node, 8, 2), Protocol: compat.ProtocolVersion, ClusterId: "c-000000000001"}
	for _, id := range slices.Sorted(maps.Keys(a.tasks)) {
		hello.Tasks = append(hello.Tasks, a.taskReport(id))
	}
	a.outbox = append(a.outbox, controller.SessionOpened{NodeID: a.node, Session: a.session, Hello: hello})
}

func (a *fakeAgent) taskReport(id string) *pb.TaskReport {
	t := a.tasks[id]
	r := &pb.TaskReport{TaskId: id, Epoch: t.epoch, State: t.state, Answers: t.serves && t.state == pb.TaskState_TASK_STATE_RUNNING}
	if t.state == pb.TaskState_TASK_STATE_FAILED {
		r.ExitCode = 1
	}
	return r
}

func (a *fakeAgent) sendReports(reports ...*pb.TaskReport) {
	if a.session == 0 {
		return // The agent reports the state in its next hello message.
	}
	a.seq++
	a.unacked[a.seq] = true
	a.outbox = append(a.outbox, controller.ReportsReceived{NodeID: a.node, Session: a.session, Seq: a.seq, Reports: reports})
}

// handleServerMessage handles one server message as a real agent would.
func (w *clusterSimulation) handleServerMessage(a *fakeAgent, m *pb.ServerMessage) {
	switch m := m.Message.(type) {
	case *pb.ServerMessage_Acknowledge:
		for seq := range a.unacked {
			if seq <= m.Acknowledge.Seq {
				delete(a.unacked, seq)
			}
		}
	case *pb.ServerMessage_Desired:
		wanted := map[string]bool{}
		for _, order := range m.Desired.Assignments {
			wanted[order.Task.Id] = true
			w.applyAssignment(a, order)
		}
		if m.Desired.Full {
			for _, id := range slices.Sorted(maps.Keys(a.tasks)) {
				if !wanted[id] {
					w.stopTask(a, id)
				}
			}
		}
		for _, id := range m.Desired.Forget {
			if t := a.tasks[id]; t != nil && t.state == pb.TaskState_TASK_STATE_RUNNING {
				w.t.Fatalf("the controller told agent %s to forget the running task %s, want only ended tasks forgotten", a.node, id)
			}
			delete(a.tasks, id)
		}
	}
}

func (w *clusterSimulation) applyAssignment(a *fakeAgent, order *pb.Assignment) {
	id := order.Task.Id
	if order.Task.Desired == pb.TaskDesired_TASK_DESIRED_STOP {
		if a.tasks[id] == nil { // The task's assignment never arrived, and cannot arrive later.
			a.tasks[id] = &fakeTask{epoch: order.Task.Epoch, state: pb.TaskState_TASK_STATE_STOPPED}
			a.sendReports(a.taskReport(id))
			return
		}
		w.stopTask(a, id)
		return
	}
	if a.tasks[id] != nil {
		return
	}
	if w.started[id] {
		w.t.Fatalf("task %s was started twice, want once", id)
	}
	w.started[id] = true
	t := &fakeTask{epoch: order.Task.Epoch, state: pb.TaskState_TASK_STATE_RUNNING, serves: order.Service != nil}
	for _, g := range order.Allocation.Devices {
		t.devices = append(t.devices, g.DeviceId)
		for other, o := range a.tasks {
			if o.state == pb.TaskState_TASK_STATE_RUNNING && slices.Contains(o.devices, g.DeviceId) {
				w.t.Fatalf("device %s is used by the running tasks %s and %s, want at most one", g.DeviceId, other, id)
			}
		}
	}
	a.tasks[id] = t
	a.sendReports(a.taskReport(id))
}

func (w *clusterSimulation) stopTask(a *fakeAgent, id string) {
	if t := a.tasks[id]; t.state == pb.TaskState_TASK_STATE_RUNNING {
		t.state = pb.TaskState_TASK_STATE_STOPPED
		a.sendReports(a.taskReport(id))
	}
}

// exitOneTask makes one running task of the agent exit with the given state.
func (w *clusterSimulation) exitOneTask(a *fakeAgent, state pb.TaskState) {
	for _, id := range slices.Sorted(maps.Keys(a.tasks)) {
		if t := a.tasks[id]; t.state == pb.TaskState_TASK_STATE_RUNNING && (!t.serves || state == pb.TaskState_TASK_STATE_FAILED) {
			t.state = state
			a.sendReports(a.taskReport(id))
			return
		}
	}
}

// runRandomEvent performs one random event of the simulation.
func (w *clusterSimulation) runRandomEvent() {
	a := w.agents[w.random.Intn(len(w.agents))]
	switch p := w.random.Intn(100); {
	case p < 20:
		if len(a.outbox) > 0 {
			ev := a.outbox[0]
			a.outbox = a.outbox[1:]
			w.loop.Step(ev, w.now)
		}
	case p < 40:
		if len(a.inbox) > 0 {
			m := a.inbox[0]
			a.inbox = a.inbox[1:]
			w.handleServerMessage(a, m)
		}
	case p < 65:
		w.completeProposal()
	case p < 75:
		w.exitOneTask(a, pb.TaskState_TASK_STATE_SUCCEEDED)
	case p < 85:
		w.advanceClock(time.Duration(w.random.Intn(300)) * time.Millisecond)
		if a.session != 0 && len(a.outbox) == 0 {
			w.loop.Step(controller.HeartbeatReceived{NodeID: a.node}, w.now)
		}
	case p < 88:
		if a.session == 0 {
			w.connectAgent(a)
		}
	default:
		if !w.faultsStopped {
			w.injectFault(a, p)
		}
	}
	w.collectEffects()
}

func (w *clusterSimulation) injectFault(a *fakeAgent, p int) {
	switch p {
	case 88:
		w.exitOneTask(a, pb.TaskState_TASK_STATE_FAILED)
	case 89, 90: // The stream breaks, and its in-flight messages are lost.
		if a.session != 0 {
			w.loop.Step(controller.SessionClosed{NodeID: a.node, Session: a.session}, w.now)
			a.session = 0
		}
	case 91: // The host crashes and later restarts with its journal.
		for _, id := range slices.Sorted(maps.Keys(a.tasks)) {
			if t := a.tasks[id]; t.state == pb.TaskState_TASK_STATE_RUNNING {
				t.state = pb.TaskState_TASK_STATE_FAILED
			}
		}
		a.session = 0
	case 92:
		w.advanceClock(time.Duration(w.random.Intn(30)) * time.Second)
	case 93: // The leader changes. In-flight proposals may still be applied, before or after the change.
		for _, f := range w.inFlight {
			if w.random.Intn(2) == 0 {
				w.applyEntry(f.Commands...)
			}
		}
		w.changeLeader()
		for _, a := range w.agents {
			a.session = 0
		}
	case 94:
		if jobs := slices.Collect(w.log.State().UnfinishedJobs()); len(jobs) > 0 {
			w.mustApply(stopCommand(jobs[w.random.Intn(len(jobs))].Id))
		}
	}
}

// completeProposal completes the oldest in-flight proposal, usually with success.
func (w *clusterSimulation) completeProposal() {
	if len(w.inFlight) == 0 {
		return
	}
	f := w.inFlight[0]
	w.inFlight = w.inFlight[1:]
	done := controller.ProposalDone{ID: f.ID}
	how := w.random.Intn(20)
	if w.faultsStopped || how > 0 {
		done.Results = w.applyEntry(f.Commands...)
		w.checkOnlyStaleReplicaChangesFail(f.Commands, done.Results)
	}
	if !w.faultsStopped && how < 2 {
		done.Results, done.Err = nil, fmt.Errorf("no outcome")
	}
	changed := controller.StateChanged{State: w.log.State()}
	if w.random.Intn(2) == 0 { // The controller may receive the outcome before the new state.
		w.loop.Step(done, w.now)
		w.collectEffects()
		w.loop.Step(changed, w.now)
		return
	}
	w.loop.Step(changed, w.now)
	w.loop.Step(done, w.now)
}

func (w *clusterSimulation) collectEffects() {
	for _, effect := range w.loop.Ready() {
		switch e := effect.(type) {
		case controller.ProposeCommands:
			w.inFlight = append(w.inFlight, e)
		case controller.SendMessage:
			if a := w.findAgent(e.NodeID); a.session == e.Session {
				a.inbox = append(a.inbox, e.Message)
			}
		case controller.CloseSession:
			w.t.Fatalf("the controller closed the session of node %s with %q, want it kept open", e.NodeID, e.Fault.Message)
		}
	}
}

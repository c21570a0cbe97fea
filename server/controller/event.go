package controller

import (
	"time"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
)

// Event is an input to Controller.Step.
type Event interface{ isEvent() }

// StateChanged delivers a newer replicated state. The sender may skip intermediate states.
type StateChanged struct {
	State *state.State
}

// SessionOpened reports that an agent has connected and sent its hello message. A new session
// replaces any older session of the same node.
type SessionOpened struct {
	NodeID  string
	Session uint64 // unique within this leader's term
	Hello   *pb.Hello
	// SourceHost is the IP address from which the session arrived, such as that of a NAT router. It may be empty.
	SourceHost string
}

// SessionClosed reports that the agent or the server closed a session.
type SessionClosed struct {
	NodeID  string
	Session uint64
}

// HeartbeatReceived reports that a heartbeat or any other message arrived from an agent.
type HeartbeatReceived struct {
	NodeID string
	Ago    time.Duration
}

// InventoryChanged delivers a node's updated capacity or devices.
type InventoryChanged struct {
	NodeID string
	Node   *pb.Node
}

// ReportsReceived delivers an agent's task and checkpoint reports, which are acknowledged once
// committed. Seq starts at 1 and increases within a session.
type ReportsReceived struct {
	NodeID      string
	Session     uint64
	Seq         uint64
	Reports     []*pb.TaskReport
	Checkpoints []*pb.CheckpointReport
}

// ProgressReceived delivers the latest progress, resource usage and lease reports of a node's
// tasks.
type ProgressReceived struct {
	NodeID        string
	Progress      []*pb.Progress
	Leases        []*pb.LeaseReport
	Links         []*pb.LinkSample // measured receive rates from other nodes
	DiskFreeBytes int64            // free space on the disk of the agent's data directory; 0 if not reported
}

// PassTimed reports the duration of a Ready call that ran a scheduling pass, and the number of
// gangs placed. See Controller.TakePassStats.
type PassTimed struct {
	Gangs    int
	Duration time.Duration
}

// ProposalDone reports the outcome of a proposal: one result per command, or an error. A proposal
// that returned an error may still have been applied.
type ProposalDone struct {
	ID      uint64
	Results []*pb.Result
	Err     error
	Unknown bool // the proposal may have been applied despite Err
}

func (StateChanged) isEvent()      {}
func (SessionOpened) isEvent()     {}
func (SessionClosed) isEvent()     {}
func (HeartbeatReceived) isEvent() {}
func (InventoryChanged) isEvent()  {}
func (ReportsReceived) isEvent()   {}
func (ProgressReceived) isEvent()  {}
func (PassTimed) isEvent()         {}
func (ProposalDone) isEvent()      {}

// Effect is an action that Controller.Ready returns for the caller to execute.
type Effect interface{ isEffect() }

// ProposeCommands is an effect that proposes the commands as one Raft log entry. The caller must
// submit proposals in order, and must report each outcome as a ProposalDone event with the same ID.
type ProposeCommands struct {
	ID       uint64
	Commands []*pb.Command
}

// SendMessage is an effect that sends a message on an agent session. If sending fails, the caller
// must close the session.
type SendMessage struct {
	NodeID  string
	Session uint64
	Message *pb.ServerMessage
}

// CloseSession is an effect that closes an agent session with an error. The caller does not need to
// send SessionClosed afterwards.
type CloseSession struct {
	NodeID  string
	Session uint64
	Fault   *pb.Fault
}

func (ProposeCommands) isEffect() {}
func (SendMessage) isEffect()     {}
func (CloseSession) isEffect()    {}

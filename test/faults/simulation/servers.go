package simulation

import (
	"cmp"
	"errors"
	"fmt"
	"math"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	"llmos/fsm"
	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
	"llmos/server/controller"
	"llmos/server/raftrecovery"
)

const clusterID = "c-000000000001"

// ServerOptions configures Servers.
type ServerOptions struct {
	Controller controller.Config
	// FaultsUntil is the time until which proposals can time out.
	FaultsUntil time.Duration
	// Batches makes the leader act like a busy one. The controller then processes the events of a tick
	// together, and several proposals share a log entry.
	Batches bool
	// HasOldAgents makes every third session before FaultsUntil come from an outdated agent.
	HasOldAgents bool
	// VerifyEvery is the number of commands between two checks of the replication plan.
	VerifyEvery int
	// AfterEntry is called after each log entry but the first.
	AfterEntry func(before *state.State, commands []*pb.Command, results []*pb.Result)
	// ImportImage starts a call of a node. It may be nil if no node has a sandbox for images.
	ImportImage func(controller.ImportImage)
}

// Servers simulates the servers as one state machine and the controller of the current leader. As in
// package server, the controller runs only after an event or at the time that it has requested.
type Servers struct {
	Machine *fsm.FSM
	Leader  *controller.Controller // nil during an election

	w           *World
	options     ServerOptions
	proposals   []controller.ProposeCommands
	sessions    map[string]*session // by node ID
	lastSession uint64
	wakeAt      time.Duration
	hasEvents   bool // the controller has events that it has not processed
	unverified  int  // number of commands since the last check of the replication plan
}

// NewServers returns the servers of a new cluster.
func NewServers(w *World, options ServerOptions) *Servers {
	s := &Servers{w: w, options: options, Machine: fsm.New(), sessions: map[string]*session{}}
	meta := &pb.ClusterMeta{ClusterId: clusterID, Name: "simulation", StateVersion: fsm.StateVersion, CreatedMs: time.Now().UnixMilli()}
	s.apply(&pb.Command{Op: &pb.Command_InitCluster{InitCluster: &pb.InitCluster{Meta: meta}}})
	s.ElectLeader()
	return s
}

// State returns the latest committed state. Any goroutine may call it.
func (s *Servers) State() *state.State { return s.Machine.State() }

// ElectLeader starts a term with a new controller.
func (s *Servers) ElectLeader() {
	config := s.options.Controller
	config.MaxInlineGang = 1 // the simulated gangs are small
	s.Leader = controller.New(config, s.State(), s.w.Now())
	s.wakeAt = 0
}

// LoseLeader ends all sessions. Each proposal in flight may still be committed.
func (s *Servers) LoseLeader() {
	s.Leader = nil
	for _, p := range s.proposals[:s.w.Rand.IntN(len(s.proposals)+1)] {
		s.commitEntry(p.Commands...)
	}
	s.proposals = nil
	clear(s.sessions)
}

// RestoreBackup replaces the state with a backup, as `llmos server restore` does. It leaves the cluster
// without a leader.
func (s *Servers) RestoreBackup(backup *state.State) {
	s.LoseLeader()
	next, err := raftrecovery.NextGenerationState(backup, []byte("secret"), true, s.State().Cluster().GetGeneration(), time.Now())
	s.w.FailOnError(err)
	s.Machine.Restore(next)
}

func (s *Servers) apply(commands ...*pb.Command) []*pb.Result {
	results := s.Machine.Apply(s.State().Index()+1, &pb.Entry{TimeMs: time.Now().UnixMilli(), Proposer: "s-1", Commands: commands})
	s.w.FailOnError(s.Machine.Diverged())
	s.w.commands += len(commands)
	s.unverified += len(commands)
	return results
}

func (s *Servers) commitEntry(commands ...*pb.Command) []*pb.Result {
	before := s.State()
	results := s.apply(commands...)
	s.traceEvents(before)
	s.options.AfterEntry(before, commands, results)
	return results
}

// traceEvents adds the events of the latest log entry to the trace.
func (s *Servers) traceEvents(before *state.State) {
	if !s.w.isTraced {
		return
	}
	st := s.State()
	events := st.ClusterEvents()
	changes, _ := st.ChangesSince(before)
	slices.Sort(changes.Jobs)
	for _, id := range slices.Compact(changes.Jobs) {
		events = append(events, st.JobEvents(id)...)
	}
	for _, e := range events {
		if e.Index == st.Index() {
			s.w.Logf("%s %s %s %s", e.Kind, e.JobId, e.NodeId, e.Message)
		}
	}
}

// CommitAll commits the commands of a client in one entry. It returns nil if there is no leader.
func (s *Servers) CommitAll(commands ...*pb.Command) []*pb.Result {
	if s.Leader == nil {
		return nil
	}
	results := s.commitEntry(commands...)
	s.step(controller.StateChanged{State: s.State()})
	return results
}

// Commit is CommitAll for one command.
func (s *Servers) Commit(command *pb.Command) *pb.Result {
	if s.Leader == nil {
		return nil
	}
	return s.CommitAll(command)[0]
}

// Tick commits some proposals, and runs the controller if it has events or its timer has expired.
func (s *Servers) Tick() {
	if s.Leader == nil {
		return
	}
	for len(s.proposals) > 0 && !s.w.OneIn(4) {
		s.commitProposals()
	}
	if s.hasEvents || s.w.Now() >= s.wakeAt {
		s.Leader.Tick(s.w.Now())
		s.executeEffects()
	}
	if s.unverified > s.options.VerifyEvery {
		s.VerifyReplication()
	}
}

// VerifyReplication compares the leader's replication plan with a plan from scratch.
func (s *Servers) VerifyReplication() {
	compared, err := s.Leader.VerifyReplication()
	s.w.FailOnError(err)
	if compared {
		s.unverified = 0
	}
}

// commitProposals decides the next log entry. During faults, the leader sometimes does not learn the
// outcome.
func (s *Servers) commitProposals() {
	batch := s.proposals[:1]
	if s.options.Batches {
		batch = s.proposals
	}
	s.proposals = s.proposals[len(batch):]
	var commands []*pb.Command
	for _, p := range batch {
		commands = append(commands, p.Commands...)
	}
	var results []*pb.Result
	timesOut := s.w.Now() < s.options.FaultsUntil && s.w.OneIn(40)
	if !timesOut || s.w.OneIn(2) {
		results = s.commitEntry(commands...)
	}
	var events []controller.Event
	for _, p := range batch {
		if timesOut {
			events = append(events, controller.ProposalDone{ID: p.ID, Err: errors.New("timeout"), Unknown: true})
			continue
		}
		events = append(events, controller.ProposalDone{ID: p.ID, Results: results[:len(p.Commands)]})
		results = results[len(p.Commands):]
	}
	events = slices.Insert(events, s.w.Rand.IntN(len(events)+1), controller.Event(controller.StateChanged{State: s.State()}))
	for _, event := range events {
		s.step(event)
	}
}

func (s *Servers) step(event controller.Event) {
	s.Leader.Step(event, s.w.Now())
	if _, isHeartbeat := event.(controller.HeartbeatReceived); isHeartbeat {
		return
	}
	s.hasEvents = true
	if !s.options.Batches {
		s.executeEffects()
	}
}

func (s *Servers) executeEffects() {
	s.hasEvents = false
	for _, effect := range s.Leader.Ready() {
		switch e := effect.(type) {
		case controller.ProposeCommands:
			s.proposals = append(s.proposals, e)
		case controller.ImportImage:
			s.options.ImportImage(e)
		case controller.SendMessage:
			if session := s.sessions[e.NodeID]; session != nil && session.id == e.Session {
				session.toAgent = append(session.toAgent, proto.CloneOf(e.Message))
			}
		case controller.CloseSession:
			if session := s.sessions[e.NodeID]; session != nil && session.id == e.Session {
				s.w.Logf("refused %s: %s", e.NodeID, e.Fault.GetMessage())
				delete(s.sessions, e.NodeID)
			}
		}
	}
	at, ok := s.Leader.NextTick()
	if !ok {
		at = math.MaxInt64
	}
	s.wakeAt = at
}

// DescribeJobs returns one line for each unfinished job.
func (s *Servers) DescribeJobs() (text string) {
	for j := range s.State().UnfinishedJobs() {
		text += fmt.Sprintf("%s %s attempt %d: %s\n", j.Id, j.State, j.Epoch, cmp.Or(s.Leader.Explain(j.Id).GetReason(), j.Reason))
	}
	return text
}

//go:build !race

package content_test

import (
	"errors"
	"fmt"
	"time"

	"google.golang.org/protobuf/proto"

	"llmos/fsm"
	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
	"llmos/server/controller"
	"llmos/server/raftrecovery"
)

const simulatedClusterID = "c-000000000001"

// simServers simulates the servers as one state machine and the controller of the current leader.
type simServers struct {
	w         *simulation
	machine   *fsm.FSM
	leader    *controller.Controller // nil during an election
	proposals []controller.ProposeCommands
	sessions  uint64
}

func newSimServers(w *simulation) *simServers {
	s := &simServers{w: w, machine: fsm.New()}
	s.commitEntry(&pb.Command{Op: &pb.Command_InitCluster{InitCluster: &pb.InitCluster{
		Meta: &pb.ClusterMeta{ClusterId: simulatedClusterID, Name: "simulation", StateVersion: fsm.StateVersion, CreatedMs: time.Now().UnixMilli()}}}})
	s.electLeader()
	return s
}

func (s *simServers) state() *state.State { return s.machine.State() }

func (s *simServers) electLeader() {
	// The low limit on finished jobs makes the short jobs compete with the training jobs.
	s.leader = controller.New(controller.Config{LeaderID: "s-1", MaxRetainedJobs: 3}, s.state(), s.w.now())
}

// loseLeader ends all sessions. Each proposal in flight may still be committed.
func (s *simServers) loseLeader() {
	s.leader = nil
	for _, p := range s.proposals[:s.w.rng.IntN(len(s.proposals)+1)] {
		s.commitEntry(p.Commands...)
	}
	s.proposals = nil
	for _, n := range s.w.nodes {
		n.session = nil
	}
}

// restoreBackup replaces the state with a backup, as `llmos server restore` does.
func (s *simServers) restoreBackup(backup *state.State) {
	s.loseLeader()
	next, err := raftrecovery.NextGenerationState(backup, []byte("secret"), true, s.state().Cluster().GetGeneration(), time.Now())
	s.w.failOnError(err)
	txn := state.Begin(next, next.Index()+1, next.TimeMS())
	cluster := proto.CloneOf(next.Cluster())
	cluster.GenerationTag = fmt.Sprint("tag-", cluster.Generation) // replaces a random tag
	txn.PutCluster(cluster)
	s.machine.Restore(txn.Commit())
}

// commitEntry commits one log entry.
func (s *simServers) commitEntry(commands ...*pb.Command) []*pb.Result {
	before := s.state()
	results := s.machine.Apply(before.Index()+1, &pb.Entry{TimeMs: time.Now().UnixMilli(), Proposer: "s-1", Commands: commands})
	s.w.failOnError(s.machine.Diverged())
	s.traceEvents()
	s.w.oracle.checkLogEntryPreservesDurability(before, s.state())
	return results
}

// traceEvents adds the events of the latest log entry to the trace.
func (s *simServers) traceEvents() {
	st := s.state()
	events := st.ClusterEvents()
	for job := range st.Jobs() {
		events = append(events, st.JobEvents(job.Id)...)
	}
	for _, e := range events {
		if e.Index == st.Index() {
			s.w.logf("%s %s %s %s", e.Kind, e.JobId, e.NodeId, s.w.withoutTempDir(e.Message))
		}
	}
}

// commitClientCommand commits a client's command, and returns nil if there is no leader.
func (s *simServers) commitClientCommand(command *pb.Command) *pb.Result {
	if s.leader == nil {
		return nil
	}
	result := s.commitEntry(command)[0]
	s.stepController(controller.StateChanged{State: s.state()})
	return result
}

func (s *simServers) tick() {
	if s.leader == nil {
		return
	}
	s.leader.Tick(s.w.now())
	s.executeEffects()
	for len(s.proposals) > 0 && !s.w.oneIn(4) {
		s.commitProposal()
	}
}

// commitProposal decides the oldest proposal. During faults, the leader sometimes does not learn the
// outcome.
func (s *simServers) commitProposal() {
	p := s.proposals[0]
	s.proposals = s.proposals[1:]
	done := controller.ProposalDone{ID: p.ID}
	timesOut := s.w.now() < faultPhaseDuration && s.w.oneIn(40)
	if !timesOut || s.w.oneIn(2) {
		done.Results = s.commitEntry(p.Commands...)
	}
	if timesOut {
		done.Results, done.Err, done.Unknown = nil, errors.New("timeout"), true
	}
	events := []controller.Event{done, controller.StateChanged{State: s.state()}}
	first := s.w.rng.IntN(2)
	s.stepController(events[first])
	s.stepController(events[1-first])
}

func (s *simServers) stepController(event controller.Event) {
	s.leader.Step(event, s.w.now())
	s.executeEffects()
}

func (s *simServers) executeEffects() {
	for _, effect := range s.leader.Ready() {
		switch e := effect.(type) {
		case controller.ProposeCommands:
			s.proposals = append(s.proposals, e)
		case controller.SendMessage:
			if session := s.w.nodeByID(e.NodeID).session; session != nil && session.id == e.Session {
				session.toAgent = append(session.toAgent, proto.CloneOf(e.Message))
			}
		case controller.CloseSession:
			if n := s.w.nodeByID(e.NodeID); n.session != nil && n.session.id == e.Session {
				s.w.logf("refused %s: %s", e.NodeID, e.Fault.GetMessage())
				n.session = nil
			}
		}
	}
}

func (s *simServers) describeJobs() (text string) {
	for j := range s.state().UnfinishedJobs() {
		text += fmt.Sprintf("%s %s attempt %d: %s\n", j.Id, j.State, j.Epoch, j.Reason)
	}
	return text
}

package controller

import (
	"fmt"
	"time"

	"google.golang.org/protobuf/proto"

	"llmos/proto/compat"
	pb "llmos/proto/llmos/v1"
	"llmos/server/replication"
)

// replicationLoop runs the planner of package replication in rounds. It sends the resulting holdings to
// the agents, and proposes the resulting prunes.
//
// An agent deletes content that it has reported but that is missing from its holdings. Holdings
// must therefore be computed from a state that includes the agent's reports. After content
// reports are acknowledged, the holdings are sent again even if unchanged.
type replicationLoop struct {
	proposalSlot
	notBefore time.Duration // earliest time of the next round
	// The plan may have prunes that are not proposed yet.
	mayPrune   bool
	lastPruned string // ID of the last job in the latest proposal
}

const (
	replicationInterval = 100 * time.Millisecond // time between two rounds
	maxPartsPerPrune    = 4096                   // checkpoint parts of the jobs that one proposal prunes
	maxCopiesPerRound   = 16384                  // size of the holdings that one round examines
	// backlogDelay is the time after which a loop continues if it has reached its limit of work. The
	// controller handles other events in between.
	backlogDelay = time.Millisecond
)

func (c *Controller) plannerTime() replication.Time {
	return replication.Time{Elapsed: c.now, UnixMS: c.wallClockMS()}
}

// nextRound returns the time of the next round. ok is false if there is no work.
func (l *replicationLoop) nextRound(c *Controller) (at time.Duration, ok bool) {
	if c.planner.HasWork() || l.mayPrune && l.canPropose(c, true) {
		return l.notBefore, true
	}
	deadline := c.planner.NextDeadline(c.plannerTime())
	return max(deadline, l.notBefore), deadline != 0
}

func (l *replicationLoop) run(c *Controller) {
	if at, ok := l.nextRound(c); !ok || c.now < at {
		return
	}
	planned := c.planner.Plan(c.plannerTime())
	c.sendDepartureProgress()
	sent := c.sendChangedHoldings()
	l.notBefore = c.now + replicationInterval
	if !planned || !sent {
		l.notBefore = c.now + backlogDelay
	}
	l.proposePrunes(c)
}

func (l *replicationLoop) proposePrunes(c *Controller) {
	var commands []*pb.Command
	for _, prune := range c.planner.Prunes(l.lastPruned, maxPartsPerPrune) {
		commands = append(commands, &pb.Command{Op: &pb.Command_PruneCheckpoints{PruneCheckpoints: prune}})
	}
	l.mayPrune = len(commands) > 0
	if l.mayPrune && l.canPropose(c, true) {
		l.lastPruned = commands[len(commands)-1].GetPruneCheckpoints().JobId
		c.propose(l, commands)
	}
}

func (l *replicationLoop) nextWakeup(c *Controller) time.Duration {
	at, ok := l.nextRound(c)
	if !ok {
		return 0
	}
	return max(at, c.now+backlogDelay) // a later loop can create work by closing a session
}

func (l *replicationLoop) proposalDone(*Controller, ProposalDone, bool) {}

// sendChangedHoldings sends holdings to the nodes for which they have changed. It returns false if it has
// reached its limit of work.
func (c *Controller) sendChangedHoldings() (done bool) {
	var waiting []string
	for copies := 0; copies < maxCopiesPerRound && !done; {
		id, ok := c.planner.TakeChangedNode()
		s := c.sessions[id]
		switch {
		case !ok:
			done = true
		case s == nil || s.phase != phaseLive: // the full desired state will include the change
		case c.st.Index() < s.minStateIndex:
			waiting = append(waiting, id)
		default:
			copies += 1 + c.sendHoldings(s)
		}
	}
	for _, id := range waiting {
		c.planner.MarkChanged(id)
	}
	return done
}

// sendHoldings sends a node its holdings if necessary, and returns their size.
func (c *Controller) sendHoldings(s *session) (copies int) {
	next := c.planner.Holdings(s.node)
	if !s.resendHoldings && next.Equal(s.holdings) {
		s.holdings = next // releases the records of older states
		return next.Len()
	}
	d := &pb.Desired{Index: c.st.Index()}
	if compat.IsSupported(s.agentProtocol) {
		d.Holdings = c.planner.EncodeChanges(s.holdings, next, c.prover)
	} else { // the agent would delete the content that a partial list omits
		d.Holdings = c.planner.EncodeHoldings(next, c.prover)
	}
	s.holdings = next
	s.resendHoldings = false
	c.sendToAgent(s, &pb.ServerMessage{Message: &pb.ServerMessage_Desired{Desired: d}})
	return next.Len() + encodingCost*len(d.Holdings.Holdings)
}

// encodingCost is the cost of encoding a copy and its proof, relative to the cost of examining the copy.
const encodingCost = 4

// handleCommittedContent prepares the answer to a node's content reports. results holds the state
// machine's result for each of e.checkpoints.
func (c *Controller) handleCommittedContent(s *session, e *queuedReport, results []*pb.Result) {
	c.syncView()
	content := c.planner.Content()
	s.resendHoldings = true
	c.planner.MarkChanged(s.node)
	s.unknownContent = append(s.unknownContent, replication.FindUnknownContent(content, e.checkpoints, results)...)
	for _, k := range e.unproven {
		if !replication.IsObsolete(content, k) {
			s.unknownContent = append(s.unknownContent, k)
		}
	}
}

// ContentHealth summarizes the stored content that lacks copies.
func (c *Controller) ContentHealth() *pb.ContentHealth {
	c.syncView()
	return c.planner.Content().Health()
}

// VerifyReplication returns an error if the replication plan, or what the agents were told about it,
// differs from the result of planning from scratch. compared is false while the plan has pending changes.
// Tests and the simulation call it after Ready.
func (c *Controller) VerifyReplication() (compared bool, err error) {
	c.syncView()
	if compared, err = c.planner.Verify(c.plannerTime()); !compared || err != nil {
		return compared, err
	}
	for n := range c.st.Nodes() {
		s := c.sessions[n.Id]
		if s == nil || s.phase != phaseLive {
			continue
		}
		if want := c.planner.Holdings(n.Id); s.resendHoldings || !want.Equal(s.holdings) {
			got := c.planner.EncodeHoldings(s.holdings, c.prover)
			return true, fmt.Errorf("node %s was sent the holdings %v, want %v", n.Id, got, c.planner.EncodeHoldings(want, c.prover))
		}
		if n.Departure != nil && !proto.Equal(s.departure, c.departureProgress(n.Id)) {
			return true, fmt.Errorf("node %s was sent the departure progress %v, want %v", n.Id, s.departure, c.departureProgress(n.Id))
		}
	}
	return true, nil
}

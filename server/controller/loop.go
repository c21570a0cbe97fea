package controller

import (
	"time"

	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/backoff"
)

// A loop is one activity of the controller. To add a loop, implement this interface and list the
// loop in initLoops.
type loop interface {
	// run does the work that is due. Ready calls run on every loop, so run must return quickly if
	// nothing is due.
	run(c *Controller)
	// nextWakeup returns the earliest time after c.now at which run has work to do without a new
	// event, or 0 if there is no such time.
	nextWakeup(c *Controller) time.Duration
}

// A proposingLoop is a loop that changes the replicated state. It embeds a proposalSlot.
type proposingLoop interface {
	loop
	slot() *proposalSlot
	// proposalDone handles the outcome of the loop's proposal, after the slot is free again. applied
	// is true if the proposal is known to have been applied.
	proposalDone(c *Controller, ev ProposalDone, applied bool)
}

// initLoops creates the loops, and lists them in the order in which Ready runs them.
func (c *Controller) initLoops() {
	c.planning = newSchedulingLoop()
	c.liveness = newLivenessLoop(c.cfg, c.st, c.now)
	c.adapterNames = newAdapterNameLoop()
	c.services = newServiceLoop(c.now)
	c.idleGPUs.clearFrom = c.now + gpuReadingLifetime
	c.images.byKey = map[importKey]*imageImport{}
	c.logHandover.isNeeded = true
	c.loops = []loop{
		dispatchLoop{},
		networkGroupLoop{},
		&c.replication,
		&c.logs,
		&c.logHandover,
		newSiteRoundLoop(),
		&c.planning,
		&c.images,
		&c.reports,
		&c.liveness,
		&c.timers,
		newBillingLoop(c.now),
		&c.gpuMeters,
		&c.idleGPUs,
		&c.adapterNames,
		&c.services,
		newHousekeepingLoop(c),
	}
}

// earliestAfter returns the earliest of times that is after now, or 0 if there is none.
func earliestAfter(now time.Duration, times ...time.Duration) time.Duration {
	var earliest time.Duration
	for _, t := range times {
		if t > now {
			earliest = earlierNonZero(earliest, t)
		}
	}
	return earliest
}

// earlierNonZero returns the earlier of two times, where 0 means never.
func earlierNonZero(a, b time.Duration) time.Duration {
	if a == 0 || (b != 0 && b < a) {
		return b
	}
	return a
}

// propose emits a proposal for commands, and occupies the slot of l until the outcome arrives.
func (c *Controller) propose(l proposingLoop, commands []*pb.Command) {
	c.lastProposalID++
	l.slot().inflightID = c.lastProposalID
	c.effects = append(c.effects, ProposeCommands{ID: c.lastProposalID, Commands: commands})
}

// handleProposalDone passes the outcome of a proposal to the loop that made the proposal.
func (c *Controller) handleProposalDone(ev ProposalDone) {
	for _, l := range c.loops {
		if p, ok := l.(proposingLoop); ok && p.slot().inflightID == ev.ID {
			applied := p.slot().finish(ev, c.now)
			p.proposalDone(c, ev, applied)
			return
		}
	}
}

// proposalSlot limits a loop to one in-flight Raft proposal, and tracks the backoff after
// failures.
type proposalSlot struct {
	inflightID   uint64        // ID of the in-flight proposal; 0 if there is none
	appliedIndex uint64        // log index of the last applied proposal
	retryAt      time.Duration // earliest time for the next proposal
	failures     int           // consecutive failed proposals
}

// Bounds of the exponential backoff after a failed proposal.
const (
	minRetryDelay = 50 * time.Millisecond
	maxRetryDelay = 2 * time.Second
)

func (s *proposalSlot) slot() *proposalSlot { return s }

// finish frees the slot and reports whether the proposal is known to have been applied.
func (s *proposalSlot) finish(ev ProposalDone, now time.Duration) bool {
	s.inflightID = 0
	if ev.Err != nil {
		s.retryAt = now + backoff.Delay(minRetryDelay, maxRetryDelay, s.failures)
		s.failures++
		return false
	}
	s.failures, s.retryAt = 0, 0
	for _, r := range ev.Results {
		s.appliedIndex = max(s.appliedIndex, r.GetIndex())
	}
	return true
}

// canPropose reports whether the slot is free and not in backoff. If seen is true, the state must
// also include the slot's last proposal, which prevents making the same decision twice.
func (s *proposalSlot) canPropose(c *Controller, seen bool) bool {
	return s.inflightID == 0 && c.now >= s.retryAt && (!seen || c.st.Index() >= s.appliedIndex)
}

package controller

import (
	"time"

	pb "llmos/proto/llmos/v1"
)

const (
	billingInterval      = time.Minute
	maxChargesPerCommand = 4096
)

// billingLoop proposes the accumulated request and token usage of services every billingInterval.
type billingLoop struct {
	proposalSlot
	billAt   time.Duration     // earliest time of the next proposal
	inflight []*pb.TokenCharge // charges in the in-flight proposal
}

func newBillingLoop(now time.Duration) *billingLoop {
	return &billingLoop{billAt: now + billingInterval}
}

func (l *billingLoop) run(c *Controller) {
	if c.now < l.billAt || !l.canPropose(c, false) {
		return
	}
	l.billAt = c.now + billingInterval
	l.inflight = c.TakeUnbilledCharges()
	if len(l.inflight) > 0 {
		c.propose(l, []*pb.Command{{Op: &pb.Command_ChargeTokens{ChargeTokens: &pb.ChargeTokens{Charges: l.inflight}}}})
	}
}

func (l *billingLoop) nextWakeup(c *Controller) time.Duration {
	if !c.services.traffic.HasPendingCharges() {
		return 0
	}
	return earliestAfter(c.now, l.billAt)
}

// proposalDone requeues the charges of a proposal that definitely failed. If the outcome is unknown,
// the charges are dropped to avoid double billing.
func (l *billingLoop) proposalDone(c *Controller, ev ProposalDone, applied bool) {
	if !applied && !ev.Unknown {
		c.services.traffic.AddCharges(l.inflight)
	}
	l.inflight = nil
}

// TakeUnbilledCharges removes and returns the service usage that has not been proposed yet. Call it
// before a planned leadership transfer.
func (c *Controller) TakeUnbilledCharges() []*pb.TokenCharge {
	return c.services.traffic.TakeCharges(maxChargesPerCommand)
}

package jobspec

import (
	"fmt"
	"unicode/utf8"

	"llmos/proto/limits"
	pb "llmos/proto/llmos/v1"
)

// maxReservationGPUs is the maximum number of GPUs in an advance reservation.
const maxReservationGPUs = 1_000_000

// ValidateReservation validates an untrusted reservation. It does not check whether the nodes and
// the queue exist or whether the end time has passed, because those checks need cluster state. A
// returned error is an ErrorList.
func ValidateReservation(r *pb.Reservation) error {
	c := &validator{}
	if r == nil {
		c.addErrorf("", "the reservation is missing")
		return c.errs.errOrNil()
	}
	if !isValidName(r.Name) {
		c.addErrorf("name", "invalid reservation name %s", quoteInput(r.Name)).Hint(nameHint)
	}
	if r.Kind < 0 || r.Kind > pb.ReservationKind_RESERVATION_KIND_MAINTENANCE {
		c.addErrorf("kind", "unknown reservation kind %d", r.Kind)
	}
	c.checkReservationWindow(r)
	c.checkReservationCapacity(r)
	if r.Where != nil {
		c.checkWhere("where", r.Where)
	}
	if r.Queue != "" && !IsValidQueueName(r.Queue) {
		c.addErrorf("queue", "invalid queue name %s", quoteInput(r.Queue)).Hint(nameHint)
	}
	if r.Queue != "" && r.Kind == pb.ReservationKind_RESERVATION_KIND_MAINTENANCE {
		c.addErrorf("queue", "a maintenance window cannot have a queue, because no jobs run during maintenance").Hint("omit the queue")
	}
	c.checkReason(r.Reason)
	return c.errs.errOrNil()
}

func (vl *validator) checkReservationWindow(r *pb.Reservation) {
	switch {
	case r.StartMs <= 0:
		vl.addErrorf("start", "the reservation has no start time").Hint("set a start time such as 2026-11-25T08:00Z")
	case r.EndMs <= r.StartMs:
		vl.addErrorf("end", "the reservation ends before it starts").Hint("specify a duration, such as 2h")
	case r.EndMs-r.StartMs > limits.ReservationMS:
		vl.addErrorf("end", "the reservation lasts %s; the limit is %s", FormatDuration(r.EndMs-r.StartMs), FormatDuration(limits.ReservationMS))
	}
}

func (vl *validator) checkReservationCapacity(r *pb.Reservation) {
	ways := 0
	for _, present := range []bool{len(r.NodeIds) > 0, r.Nodes != 0, r.Gpus != 0} {
		if present {
			ways++
		}
	}
	switch {
	case ways == 0:
		vl.addErrorf("nodes", "the reservation does not specify what to reserve").Hint("specify exactly one of: node names, a node count or a GPU count")
	case ways > 1:
		vl.addErrorf("nodes", "the reservation combines node names, a node count or a GPU count").Hint("specify exactly one of: node names, a node count or a GPU count")
	case r.Nodes < 0 || r.Nodes > limits.ReservedNodes:
		vl.addErrorf("nodes", "node count %d is out of range", r.Nodes).Hint("use a number from 1 to %d", limits.ReservedNodes)
	case r.Gpus < 0 || r.Gpus > maxReservationGPUs:
		vl.addErrorf("gpus", "GPU count %d is out of range", r.Gpus).Hint("use a number from 1 to %d", maxReservationGPUs)
	case len(r.NodeIds) > limits.ReservedNodes:
		vl.addErrorf("node", "the reservation lists %d nodes; the limit is %d", len(r.NodeIds), limits.ReservedNodes)
	case len(r.NodeIds) > 0 && r.Where != nil:
		vl.addErrorf("where", "a where condition cannot be combined with a list of node names").Hint("omit where, or specify a node count instead of node names")
	}
	seen := map[string]bool{}
	for i, id := range r.NodeIds {
		if seen[id] {
			vl.addErrorf(fmt.Sprintf("node[%d]", i), "node %s is listed twice", quoteInput(id)).Hint("remove the duplicate")
		}
		seen[id] = true
	}
}

// checkReason validates the free-text reason of a reservation.
func (vl *validator) checkReason(text string) {
	switch {
	case len(text) > limits.TextBytes:
		vl.addErrorf("reason", "the reason is %d bytes long; the limit is %d", len(text), limits.TextBytes)
	case !utf8.ValidString(text):
		vl.addErrorf("reason", "the reason is not valid UTF-8")
	}
}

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
		c.addErrorf("", "there is no reservation")
		return c.errs.errOrNil()
	}
	if !isValidName(r.Name) {
		c.addErrorf("name", "%s is not a reservation's name", quoteInput(r.Name)).Hint(nameHint)
	}
	if r.Kind < 0 || r.Kind > pb.ReservationKind_RESERVATION_KIND_MAINTENANCE {
		c.addErrorf("kind", "kind %d is not known", r.Kind)
	}
	c.checkReservationWindow(r)
	c.checkReservationCapacity(r)
	if r.Where != nil {
		c.checkWhere("where", r.Where)
	}
	if r.Queue != "" && !isValidQueueName(r.Queue) {
		c.addErrorf("queue", "%s is not a queue's name", quoteInput(r.Queue)).Hint(nameHint)
	}
	if r.Queue != "" && r.Kind == pb.ReservationKind_RESERVATION_KIND_MAINTENANCE {
		c.addErrorf("queue", "nobody runs in a maintenance window, not even a queue's jobs").Hint("leave the queue out")
	}
	c.checkReason(r.Reason)
	return c.errs.errOrNil()
}

func (vl *validator) checkReservationWindow(r *pb.Reservation) {
	switch {
	case r.StartMs <= 0:
		vl.addErrorf("start", "the reservation has no start").Hint("such as 2026-11-25T08:00Z")
	case r.EndMs <= r.StartMs:
		vl.addErrorf("end", "the reservation ends before it starts").Hint("give how long it lasts, such as 2h")
	case r.EndMs-r.StartMs > limits.ReservationMS:
		vl.addErrorf("end", "the reservation lasts %s, at most %s", FormatDuration(r.EndMs-r.StartMs), FormatDuration(limits.ReservationMS))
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
		vl.addErrorf("nodes", "the reservation says neither which nodes nor how many nodes or devices").Hint("give the nodes, a number of nodes, or a number of devices")
	case ways > 1:
		vl.addErrorf("nodes", "the reservation says in more than one way what it reserves").Hint("give the nodes, a number of nodes, or a number of devices")
	case r.Nodes < 0 || r.Nodes > limits.ReservedNodes:
		vl.addErrorf("nodes", "%d nodes are out of range", r.Nodes).Hint("use a number from 1 to %d", limits.ReservedNodes)
	case r.Gpus < 0 || r.Gpus > maxReservationGPUs:
		vl.addErrorf("gpus", "%d devices are out of range", r.Gpus).Hint("use a number from 1 to %d", maxReservationGPUs)
	case len(r.NodeIds) > limits.ReservedNodes:
		vl.addErrorf("node", "%d nodes are named, at most %d", len(r.NodeIds), limits.ReservedNodes)
	case len(r.NodeIds) > 0 && r.Where != nil:
		vl.addErrorf("where", "the nodes are named, so a condition on them says nothing").Hint("leave it out, or give a number of nodes")
	}
	seen := map[string]bool{}
	for i, id := range r.NodeIds {
		if seen[id] {
			vl.addErrorf(fmt.Sprintf("node[%d]", i), "node %s is named twice", quoteInput(id)).Hint("keep one")
		}
		seen[id] = true
	}
}

// checkReason validates the free-text reason of a reservation.
func (vl *validator) checkReason(text string) {
	switch {
	case len(text) > limits.TextBytes:
		vl.addErrorf("reason", "the reason is %d bytes long, at most %d", len(text), limits.TextBytes)
	case !utf8.ValidString(text):
		vl.addErrorf("reason", "the reason is not UTF-8")
	}
}

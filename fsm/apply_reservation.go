package fsm

import (
	"fmt"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	"llmos/fsm/admission"
	"llmos/fsm/state"
	"llmos/proto/limits"
	pb "llmos/proto/llmos/v1"
)

// Limits on reservations.
const (
	maxReservations  = 1000
	maxReservedNodes = limits.ReservedNodes // per reservation
	// reservationStartGraceMS is how far in the past a start time may be, to allow for request
	// latency. Such a reservation starts immediately.
	reservationStartGraceMS  = 60_000
	maxReservationDurationMS = int64(limits.ReservationMS)
	maxReservationLeadMS     = 5 * maxReservationDurationMS // longest time from now until the start
)

// createReservation reserves nodes or GPUs for a time window.
func (a *applier) createReservation(c *pb.CreateReservation) *pb.Fault {
	r := c.GetReservation()
	if f := a.checkReservation(r); f != nil {
		return f
	}
	if f := a.checkReservationConflicts(r); f != nil {
		return f
	}
	if n := a.txn.ReservationCount(); n >= maxReservations {
		return limitError("remove unused reservations with llmos reserve rm", "the cluster has reached the limit of %d reservations", n)
	}
	next := proto.CloneOf(r)
	next.CreatedMs, next.StartMs, next.Reason = a.txn.TimeMS(), max(r.StartMs, a.txn.TimeMS()), truncateText(r.Reason)
	a.txn.PutReservation(next)
	why := ""
	if next.Reason != "" {
		why = ": " + next.Reason
	}
	a.addEvent("reservation.created", "", "", "", "%s %s was created%s for %s from %s to %s%s", reservationKindText[next.Kind], next.Name, a.txn.ByUserSuffix(next.User),
		formatReservationSize(next), formatTime(next.StartMs), formatTime(next.EndMs), why)
	return nil
}

var reservationKindText = map[pb.ReservationKind]string{
	pb.ReservationKind_RESERVATION_KIND_USE:         "reservation",
	pb.ReservationKind_RESERVATION_KIND_MAINTENANCE: "maintenance window",
}

func formatReservationSize(r *pb.Reservation) string {
	switch {
	case len(r.NodeIds) == 1:
		return "node " + r.NodeIds[0]
	case len(r.NodeIds) > 0:
		return "nodes " + truncatedList(r.NodeIds)
	case r.Nodes == 1:
		return "1 node"
	case r.Nodes > 0:
		return fmt.Sprintf("%d nodes", r.Nodes)
	case r.Gpus == 1:
		return "1 device"
	}
	return fmt.Sprintf("%d devices", r.Gpus)
}

// formatTime formats a Unix time in milliseconds as a human-readable UTC timestamp.
func formatTime(ms int64) string { return time.UnixMilli(ms).UTC().Format("2006-01-02 15:04:05 UTC") }

// checkReservation validates the fields of a reservation, including its time window relative to the
// current log time.
func (a *applier) checkReservation(r *pb.Reservation) *pb.Fault {
	now := a.txn.TimeMS()
	switch {
	case r == nil || !isValidName(r.Name):
		return withHint(invalidFieldError("name", "invalid reservation name %q", truncateText(r.GetName())), "use at most %d characters, without spaces, dots or slashes", maxNameBytes)
	case reservationKindText[r.Kind] == "":
		return withHint(invalidFieldError("kind", "unknown reservation kind %d", r.Kind), "set the kind to use or maintenance")
	case r.StartMs != 0 && r.StartMs < now-reservationStartGraceMS:
		return withHint(invalidFieldError("start_ms", "reservation %s would start at %s, which is in the past", r.Name, formatTime(r.StartMs)), "the current time is %s; omit the start time to start now", formatTime(now))
	case r.StartMs > now+maxReservationLeadMS:
		return withHint(invalidFieldError("start_ms", "reservation %s would start more than 5 years from now", r.Name), "choose an earlier start time")
	case r.EndMs <= max(r.StartMs, now):
		return withHint(invalidFieldError("end_ms", "reservation %s would end at %s, which is before its start or in the past", r.Name, formatTime(r.EndMs)), "specify an end time after %s", formatTime(max(r.StartMs, now)))
	case r.EndMs-max(r.StartMs, now) > maxReservationDurationMS:
		return withHint(invalidFieldError("end_ms", "reservation %s would last longer than 1 year", r.Name), "reserve at most 1 year at a time")
	case r.Nodes < 0 || r.Gpus < 0 || len(r.NodeIds) > maxReservedNodes:
		return invalidFieldError("nodes", "invalid reservation size: %d nodes, %d GPUs and %d named nodes", r.Nodes, r.Gpus, len(r.NodeIds))
	}
	sizes := 0
	for _, input := range []bool{len(r.NodeIds) > 0, r.Nodes > 0, r.Gpus > 0} {
		if input {
			sizes++
		}
	}
	switch {
	case sizes == 0:
		return withHint(invalidFieldError("nodes", "reservation %s reserves no nodes or GPUs", r.Name), "specify node names, a number of nodes or a number of GPUs")
	case sizes > 1:
		return withHint(invalidFieldError("nodes", "reservation %s specifies its size in more than one way", r.Name), "specify only one of: node names, a number of nodes, a number of GPUs")
	case len(r.User) > state.MaxIDBytes:
		return invalidFieldError("user", "the user name is %d bytes long; the limit is %d", len(r.User), state.MaxIDBytes)
	}
	return checkExpr("where", r.Where)
}

// checkReservationConflicts checks that a reservation's queue and nodes exist, and that its name
// and nodes do not conflict with another reservation.
func (a *applier) checkReservationConflicts(r *pb.Reservation) *pb.Fault {
	if a.txn.Reservation(r.Name) != nil {
		return withField(conflictError("choose another name, or remove the existing reservation first", "reservation %s already exists", r.Name), "name")
	}
	if r.Queue != "" && a.txn.Queue(r.Queue) == nil {
		return withField(state.NewFault(pb.ErrorKind_ERROR_KIND_NOT_FOUND, "use "+admission.FormatLeafQueues(a.txn, ""), "there is no queue %q", truncateText(r.Queue)), "queue")
	}
	nodeField := func(i int) string { return fmt.Sprintf("node_ids[%d]", i) }
	place := make(map[string]int, len(r.NodeIds))
	for i, id := range r.NodeIds {
		if a.txn.Node(id) == nil {
			return withField(state.NewFault(pb.ErrorKind_ERROR_KIND_NOT_FOUND, "to list the nodes, run: llmos nodes", "there is no node %q", truncateText(id)), nodeField(i))
		}
		if _, twice := place[id]; twice {
			return invalidFieldError(nodeField(i), "node %s is listed twice", id)
		}
		place[id] = i
	}
	if r.Kind != pb.ReservationKind_RESERVATION_KIND_USE || len(r.NodeIds) == 0 {
		return nil
	}
	for _, other := range a.txn.Reservations() {
		if other.Kind != r.Kind || other.StartMs >= r.EndMs || r.StartMs >= other.EndMs {
			continue
		}
		for _, id := range other.NodeIds {
			if i, both := place[id]; both {
				return withField(conflictError(fmt.Sprintf("choose another node, or a time before %s or after %s", formatTime(other.StartMs), formatTime(other.EndMs)),
					"node %s is already reserved by reservation %s", id, other.Name), nodeField(i))
			}
		}
	}
	return nil
}

// removeReservation deletes a reservation, even if the reservation has already started.
func (a *applier) removeReservation(c *pb.RemoveReservation) *pb.Fault {
	r := a.txn.Reservation(c.Name)
	if r == nil {
		return withField(state.NewFault(pb.ErrorKind_ERROR_KIND_NOT_FOUND, "to list the reservations, run: llmos reserve ls", "there is no reservation %q", truncateText(c.Name)), "name")
	}
	if len(c.User) > state.MaxIDBytes {
		return invalidFieldError("user", "the user name is %d bytes long; the limit is %d", len(c.User), state.MaxIDBytes)
	}
	a.txn.DeleteReservation(r.Name)
	a.addEvent("reservation.removed", "", "", "", "reservation %s was removed%s", r.Name, a.txn.ByUserSuffix(c.User))
	return nil
}

// removeNodeFromReservations removes a node from every reservation, and deletes each reservation
// that has no nodes left.
func (a *applier) removeNodeFromReservations(nodeID string) {
	for _, r := range a.txn.Reservations() {
		if !slices.Contains(r.NodeIds, nodeID) {
			continue
		}
		next := state.CopyReservation(r)
		next.NodeIds = slices.DeleteFunc(slices.Clone(r.NodeIds), func(id string) bool { return id == nodeID })
		if len(next.NodeIds) > 0 {
			a.txn.PutReservation(next)
			continue
		}
		a.txn.DeleteReservation(r.Name)
		a.addEvent("reservation.removed", "", "", "", "reservation %s ended because its only node, %s, was removed", r.Name, nodeID)
	}
}

// drainNode sets or clears a node's drain. A drained node receives no new tasks.
func (a *applier) drainNode(c *pb.DrainNode) *pb.Fault {
	old := a.txn.Node(c.NodeId)
	if old == nil {
		return withField(state.NewFault(pb.ErrorKind_ERROR_KIND_NOT_FOUND, "to list the nodes, run: llmos nodes", "there is no node %q", truncateText(c.NodeId)), "node_id")
	}
	maintenance, f := a.maintenanceName(c, old)
	if f != nil {
		return f
	}
	if c.Drain == nil && old.Drain == nil {
		return nil
	}
	if c.Drain == nil && old.Departure != nil {
		return conflictError("wait until the host has rebooted, or run on the host: llmos agent leave --cancel",
			"node %s stays drained, because its host is about to shut down", old.Name)
	}
	if f := checkHookUndrain(old); f != nil && c.Drain == nil {
		return f
	}
	next := state.CopyNode(old)
	next.Drain = nil
	if c.Drain == nil && maintenance != "" {
		next.LastMaintenance = maintenance
	}
	if d := c.Drain; d != nil {
		if d.StopAtMs < 0 || d.StopAtMs > maxTimeMS {
			return withHint(invalidFieldError("drain.stop_at_ms", "invalid time %d for stopping the node's tasks", d.StopAtMs), "use 0 to let the tasks keep running")
		}
		if len(d.User) > state.MaxIDBytes {
			return invalidFieldError("drain.user", "the user name is %d bytes long; the limit is %d", len(d.User), state.MaxIDBytes)
		}
		next.Drain = &pb.Drain{SinceMs: a.txn.TimeMS(), StopAtMs: d.StopAtMs, Reason: truncateText(d.Reason), User: d.User, Maintenance: maintenance}
		if old.Drain != nil {
			next.Drain.SinceMs = old.Drain.SinceMs
		}
		next.Drain.WorkingGpus = a.expectedGPUs(old, maintenance)
		if proto.Equal(next.Drain, old.Drain) {
			return nil
		}
	}
	if f := a.txn.PutNode(next); f != nil {
		return f
	}
	switch d := next.Drain; {
	case d == nil:
		a.addEvent("node.undrained", "", "", old.Id, "node %s is no longer drained and accepts new tasks", old.Name)
	default:
		why, stop := "", ""
		if d.Reason != "" {
			why = ": " + d.Reason
		}
		if d.StopAtMs > 0 {
			stop = a.txn.Textf("; running tasks will be stopped at %s", formatTime(d.StopAtMs))
		}
		a.addEvent("node.drained", "", "", old.Id, "node %s was drained%s and accepts no new tasks%s%s", old.Name, a.txn.ByUserSuffix(d.User), stop, why)
	}
	return a.updateHookDrains(old, a.txn.Node(old.Id))
}

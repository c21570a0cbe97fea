package scheduler

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"llmos/proto/util/humanize"
)

// Parameters of reserved windows.
const (
	reservationDrainLeadMS = 120_000 // overlapping attempts are stopped this long before a window starts
	minLendDurationMS      = 600_000 // time that must remain before a window for a job of unknown length to use its nodes
	maxReservationWindows  = 256     // windows considered per pass, earliest first
	reservationNamePrefix  = "reservation "
)

// reservationWindow is a current or future Reservation together with the nodes selected in this
// pass.
type reservationWindow struct {
	*Reservation
	hold  *backfillReservation
	nodes []int32
	where *NodeExpr // condition that matches nodes; nil until first use
}

func (w *reservationWindow) displayName() string {
	if w.Maintenance {
		return "maintenance window " + w.Name
	}
	return reservationNamePrefix + w.Name
}

// applyReservationWindows closes reserved nodes to jobs that would overlap a window, and evicts
// running attempts that would overlap.
func (sp *schedulingPass) applyReservationWindows() {
	sp.selectReservationWindows()
	for _, w := range sp.windows {
		sp.evictForWindow(w)
	}
}

// selectReservationWindows selects and closes the nodes of each current or future reservation.
func (sp *schedulingPass) selectReservationWindows() {
	var upcoming []*Reservation
	for i := range sp.snapshot.Reservations {
		if v := &sp.snapshot.Reservations[i]; v.EndMS > sp.snapshot.NowMS {
			upcoming = append(upcoming, v)
		}
	}
	slices.SortFunc(upcoming, func(a, b *Reservation) int {
		return cmp.Or(cmp.Compare(a.StartMS, b.StartMS), strings.Compare(a.Name, b.Name))
	})
	taken := map[int32]bool{}
	for _, v := range upcoming[:min(len(upcoming), maxReservationWindows)] {
		w := &reservationWindow{Reservation: v, nodes: sp.pickReservationNodes(v, taken)}
		for _, node := range w.nodes {
			taken[node] = true
		}
		w.hold = &backfillReservation{bindsFromMS: max(1, v.StartMS), endMS: v.EndMS, closedNodes: w.nodes, window: w}
		sp.windows = append(sp.windows, w)
		sp.addReservation(w.hold)
	}
}

// pickReservationNodes returns the nodes of a reservation: the named nodes, or else the nodes that
// are expected to be free by the start time or soonest afterward. Nodes that run the reservation's
// own jobs come first, which keeps the choice stable across passes. An unreachable node remains a
// candidate, because a new leader would otherwise evict the jobs of the first nodes that reconnect.
func (sp *schedulingPass) pickReservationNodes(v *Reservation, taken map[int32]bool) []int32 {
	capacity := sp.current.free
	var nodes []int32
	for _, id := range v.NodeIDs {
		if node := capacity.nodeIndex(id); node >= 0 {
			nodes = append(nodes, int32(node))
		}
	}
	if len(v.NodeIDs) > 0 {
		slices.Sort(nodes)
		return slices.Compact(nodes)
	}
	busy := sp.nodeOccupancy()
	type choice struct {
		node    int32
		own     bool
		gpus    int
		afterMS int64 // how long after the start the node becomes free
	}
	var choices []choice
	for node := range capacity.specs {
		n := &capacity.specs[node]
		if taken[int32(node)] || n.Status == NodeLost || n.Drained || (v.Where != nil && !n.Satisfies(v.Where)) {
			continue
		}
		if v.Nodes <= 0 && len(n.Devices) == 0 {
			continue
		}
		b := busy[int32(node)]
		choices = append(choices, choice{node: int32(node), own: b.reservations[v.Name], gpus: len(n.Devices), afterMS: max(0, b.untilMS-max(v.StartMS, sp.snapshot.NowMS))})
	}
	slices.SortStableFunc(choices, func(a, b choice) int {
		if a.own != b.own {
			if a.own {
				return -1
			}
			return 1
		}
		readyFirst := cmp.Compare(capacity.specs[a.node].Status, capacity.specs[b.node].Status)
		if c := cmp.Or(cmp.Compare(a.afterMS, b.afterMS), readyFirst); c != 0 || v.Nodes > 0 {
			return c
		}
		return cmp.Compare(b.gpus, a.gpus)
	})
	gpus := 0
	for _, c := range choices {
		if sufficient := v.Nodes > 0 && len(nodes) >= int(v.Nodes) || v.Nodes <= 0 && gpus >= int(v.GPUs); sufficient {
			break
		}
		nodes = append(nodes, c.node)
		gpus += c.gpus
	}
	slices.Sort(nodes)
	return nodes
}

// nodeOccupation records until when a node is busy and which reservations have jobs on the node.
type nodeOccupation struct {
	untilMS      int64
	reservations map[string]bool
}

func (sp *schedulingPass) nodeOccupancy() map[int32]nodeOccupation {
	if sp.busyNodes != nil {
		return sp.busyNodes
	}
	sp.busyNodes = map[int32]nodeOccupation{}
	for i := range sp.snapshot.Running {
		run := &sp.snapshot.Running[i]
		end := expectedReleaseTime(run, sp.snapshot.NowMS)
		for j := range run.Slots {
			node := sp.current.free.nodeIndex(run.Slots[j].NodeID)
			if node < 0 {
				continue
			}
			o := sp.busyNodes[int32(node)]
			o.untilMS = max(o.untilMS, end)
			if run.Reservation != "" {
				if o.reservations == nil {
					o.reservations = map[string]bool{}
				}
				o.reservations[run.Reservation] = true
			}
			sp.busyNodes[int32(node)] = o
		}
	}
	return sp.busyNodes
}

// evictForWindow evicts the attempts that would overlap a window that starts soon or has started.
func (sp *schedulingPass) evictForWindow(w *reservationWindow) {
	if w.StartMS-sp.snapshot.NowMS > reservationDrainLeadMS {
		return
	}
	for i := range sp.snapshot.Running {
		run := &sp.snapshot.Running[i]
		if sp.stopped[run.JobID] || !w.mayEvict(run) || !sp.overlapsWindow(w, run) {
			continue
		}
		sp.markStopping(i)
		sp.plan.Evictions = append(sp.plan.Evictions, Eviction{JobID: run.JobID, Epoch: run.Epoch, Kind: EvictDrain,
			Reason: fmt.Sprintf("the job's node is reserved for %s from %s", w.displayName(), humanize.TimeOfDay(w.StartMS, sp.snapshot.NowMS))})
	}
}

// mayEvict reports whether w may stop an attempt that overlaps it.
// Non-preemptible attempts are evicted only for maintenance, because the node goes down regardless.
func (w *reservationWindow) mayEvict(run *RunningAttempt) bool {
	return !run.NoPreempt || w.Maintenance
}

// overlapsWindow reports whether an attempt from outside w is expected to use w's nodes when w starts.
func (sp *schedulingPass) overlapsWindow(w *reservationWindow, run *RunningAttempt) bool {
	if run.Ending || sp.mayUseWindow(w, run.Reservation, run.Queue) {
		return false
	}
	return expectedReleaseTime(run, sp.snapshot.NowMS) > w.StartMS && sp.runsOnAnyNode(run, w.nodes)
}

func (sp *schedulingPass) runsOnAnyNode(run *RunningAttempt, nodes []int32) bool {
	for i := range run.Slots {
		if node := sp.current.free.nodeIndex(run.Slots[i].NodeID); node >= 0 && slices.Contains(nodes, int32(node)) {
			return true
		}
	}
	return false
}

// mayUseWindow reports whether a job may use the nodes of w while the window is open. named is the
// reservation that the job requests, if any, and queue is the job's queue.
func (sp *schedulingPass) mayUseWindow(w *reservationWindow, named, queue string) bool {
	switch {
	case w.Maintenance:
		return false
	case named != "":
		return named == w.Name
	}
	return w.Queue != "" && sp.isQueueOrDescendant(queue, w.Queue)
}

// isQueueOrDescendant reports whether queue is the queue named above or a descendant of that queue.
func (sp *schedulingPass) isQueueOrDescendant(queue, above string) bool {
	for range len(sp.snapshot.Queues) + 1 {
		if queue == above {
			return true
		}
		at := slices.IndexFunc(sp.snapshot.Queues, func(q Queue) bool { return q.Name == queue })
		if at < 0 {
			return false
		}
		queue = sp.snapshot.Queues[at].Parent
	}
	return false
}

// reservationAppliesTo reports whether k restricts a job that starts now and runs for durationMS. A
// preemptible job of unknown length may use the nodes of a window if at least minLendDurationMS
// remains before the start.
func (sp *schedulingPass) reservationAppliesTo(k *backfillReservation, job *Job, durationMS int64) bool {
	end := endTime(sp.snapshot.NowMS, durationMS)
	w := k.window
	if sp.overridesHold(job, k) {
		return false
	}
	if w == nil {
		return max(k.bindsFromMS, k.earliestStartMS) < end && !(k.lends && sp.mayBorrowHeldCapacity(job, durationMS))
	}
	if w.StartMS <= sp.snapshot.NowMS {
		return !sp.mayUseWindow(w, job.Reservation, job.Queue)
	}
	if durationMS == unknownTime && !job.NoPreempt {
		end = sp.snapshot.NowMS + minLendDurationMS
	}
	return w.StartMS < end
}

// restrictToReservation returns job, restricted to the nodes of the reservation that the job
// requests, if any. If that reservation does not exist or has not started, it returns the reason
// and false.
func (sp *schedulingPass) restrictToReservation(job *Job) (*Job, blockReason, bool) {
	if job.Reservation == "" {
		return job, blockReason{}, true
	}
	at := slices.IndexFunc(sp.windows, func(w *reservationWindow) bool { return w.Name == job.Reservation && !w.Maintenance })
	if at < 0 {
		return job, blockReason{kind: blockedByWindow, behind: reservationNamePrefix + job.Reservation}, false
	}
	w := sp.windows[at]
	if w.StartMS > sp.snapshot.NowMS {
		return job, blockReason{kind: blockedByWindow, behind: w.displayName(), atMS: w.StartMS, count: 1}, false
	}
	if w.where == nil {
		match := &LabelMatch{Key: "node"}
		for _, node := range w.nodes {
			match.Values = append(match.Values, sp.current.free.specs[node].ID)
		}
		w.where = &NodeExpr{Match: match}
	}
	inside := job.restrictedTo(w.where)
	return &inside, blockReason{}, true
}

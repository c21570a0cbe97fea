package cli

import (
	"cmp"
	"context"
	"slices"
	"strings"

	"llmos/proto/client"
	pb "llmos/proto/llmos/v1"
)

// This file predicts which running jobs a new reservation would stop. The prediction relies on
// estimated end times. The scheduler makes the real decision when the reservation starts.

const (
	reservationStopLeadMS = 120_000 // jobs are stopped this long before a reservation starts
	unknownEndTime        = int64(1) << 62
)

// reservationConflicts holds the IDs of the jobs that overlap a reservation.
type reservationConflicts struct {
	Stopped []string // stopped and requeued shortly before the reservation starts
	Staying []string // not preemptible, so they keep their nodes until they finish
}

// describeReservationConflicts describes the jobs that would overlap r, or returns "" if no overlap
// is expected. clock formats a Unix millisecond timestamp.
func describeReservationConflicts(ctx context.Context, s *session, r *pb.Reservation, nowMS int64, clock func(int64) string) (string, error) {
	running, err := client.AllJobs(ctx, s.ListJobs, &pb.ListJobsRequest{State: []pb.JobState{pb.JobState_JOB_STATE_RUNNING}})
	if err != nil {
		return "", err
	}
	nodes, err := s.ListNodes(ctx, &pb.ListNodesRequest{})
	if err != nil {
		return "", err
	}
	all := make([]*pb.Node, len(nodes.Nodes))
	for i, n := range nodes.Nodes {
		all[i] = n.Node
	}
	found, known := findReservationConflicts(r, running, all)
	var lines []string
	if !known {
		lines = append(lines, "the nodes are selected when the reservation starts, so the jobs that would be stopped are not known yet")
	}
	if len(found.Stopped) > 0 {
		at := "now"
		if ms := r.StartMs - reservationStopLeadMS; ms > nowMS {
			at = "at " + clock(ms)
		}
		lines = append(lines, "the reservation stops these jobs "+at+", unless they finish first: "+strings.Join(found.Stopped, ", "))
	}
	if len(found.Staying) > 0 {
		lines = append(lines, "these jobs are not preemptible and stay on the reserved nodes until they finish: "+strings.Join(found.Staying, ", "))
	}
	return strings.Join(lines, "\n"), nil
}

// reservationCandidate is a node that a reservation could use.
type reservationCandidate struct {
	id, name    string
	gpus        int32
	jobs        []*pb.JobView
	busyUntilMS int64 // estimated end of the node's last job
}

// findReservationConflicts returns the running jobs that would overlap r. If r requests a count of
// nodes or GPUs, the function mimics the scheduler and prefers nodes that become free in time.
// known is false if the choice of nodes depends on a --where condition.
func findReservationConflicts(r *pb.Reservation, running []*pb.JobView, nodes []*pb.Node) (found reservationConflicts, known bool) {
	if r.GetWhere() != nil && len(r.NodeIds) == 0 {
		return reservationConflicts{}, false
	}
	for _, n := range chooseReservationNodes(r, running, nodes) {
		for _, v := range n.jobs {
			dest := &found.Stopped
			switch {
			case estimateJobEnd(v) <= r.StartMs || isInQueueSubtree(v.Job.GetSpec(), r.Queue):
				continue
			case v.Job.GetSpec().GetNoPreempt() && r.Kind != pb.ReservationKind_RESERVATION_KIND_MAINTENANCE:
				dest = &found.Staying
			}
			if !slices.Contains(*dest, v.Job.Id) {
				*dest = append(*dest, v.Job.Id)
			}
		}
	}
	slices.Sort(found.Stopped)
	slices.Sort(found.Staying)
	return found, true
}

func chooseReservationNodes(r *pb.Reservation, running []*pb.JobView, nodes []*pb.Node) (out []*reservationCandidate) {
	at := map[string]*reservationCandidate{}
	for _, n := range nodes {
		named := slices.Contains(r.NodeIds, n.Id) || slices.Contains(r.NodeIds, n.Name)
		if len(r.NodeIds) > 0 && !named || len(r.NodeIds) == 0 && (n.State != pb.NodeState_NODE_STATE_READY || n.Drain != nil) {
			continue
		}
		at[n.Id] = &reservationCandidate{id: n.Id, name: n.Name, gpus: int32(len(n.Devices))}
		out = append(out, at[n.Id])
	}
	for _, v := range running {
		for _, t := range v.Tasks {
			if n := at[t.NodeId]; n != nil {
				n.jobs, n.busyUntilMS = append(n.jobs, v), max(n.busyUntilMS, estimateJobEnd(v))
			}
		}
	}
	if len(r.NodeIds) > 0 {
		return out
	}
	slices.SortFunc(out, func(a, b *reservationCandidate) int {
		late := cmp.Compare(max(0, a.busyUntilMS-r.StartMs), max(0, b.busyUntilMS-r.StartMs))
		if r.Nodes == 0 {
			late = cmp.Or(late, cmp.Compare(b.gpus, a.gpus))
		}
		return cmp.Or(late, strings.Compare(a.id, b.id))
	})
	gpus := int32(0)
	for i, n := range out {
		if r.Nodes > 0 && i >= int(r.Nodes) || r.Nodes == 0 && gpus >= r.Gpus {
			return out[:i]
		}
		gpus += n.gpus
	}
	return out
}

// estimateJobEnd returns a job's expected end in Unix milliseconds, or unknownEndTime.
func estimateJobEnd(v *pb.JobView) int64 {
	limit := v.Job.GetSpec().GetTimeLimitMs()
	switch {
	case v.ExpectedEndMs > 0:
		return v.ExpectedEndMs
	case limit > 0 && v.Attempt.GetRunningMs() > 0:
		return v.Attempt.RunningMs + limit
	}
	return unknownEndTime
}

// isInQueueSubtree reports whether a job belongs to queue or to a descendant of queue.
func isInQueueSubtree(spec *pb.JobSpec, queue string) bool {
	return queue != "" && (spec.GetQueue() == queue || strings.HasPrefix(spec.GetQueue(), queue+"/"))
}

package api

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"

	"llmos/fsm/state"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/server/auth"
	"llmos/server/jobspec"
)

// reservationStartTolerance is how far in the past a reservation may start. A start time of "now"
// has already passed when the request arrives.
const reservationStartTolerance = time.Minute

// CreateReservation reserves capacity for a time window. Nodes may be given by ID or name.
func (s *clusterService) CreateReservation(ctx context.Context, req *pb.CreateReservationRequest) (*pb.CreateReservationResponse, error) {
	if err := jobspec.ValidateReservation(req.GetReservation()); err != nil {
		return nil, err
	}
	st, err := s.b.ConsistentState(ctx)
	if err != nil {
		return nil, err
	}
	r := proto.CloneOf(req.GetReservation())
	if r.Kind == pb.ReservationKind_RESERVATION_KIND_UNSPECIFIED {
		r.Kind = pb.ReservationKind_RESERVATION_KIND_USE
	}
	r.User, r.CreatedMs, r.ModifyIndex = callerUserID(ctx), 0, 0
	now := s.nowMS(st)
	if now-r.StartMs > reservationStartTolerance.Milliseconds() {
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "the reservation's start time %s is in the past", time.UnixMilli(r.StartMs).UTC().Format(time.RFC3339)).
			Hint("specify a start time in the future, or \"now\"").At("start", 0)
	}
	if err := resolveReservationNodes(st, r); err != nil {
		return nil, err
	}
	if r.Queue != "" && st.Queue(r.Queue) == nil {
		return nil, queueNotFoundError(r.Queue)
	}
	if old := st.Reservation(r.Name); old != nil {
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_CONFLICT, "reservation %s already exists", r.Name).
			Hint("choose another name; to remove the existing reservation, run: llmos reserve rm %s", r.Name).At("name", 0)
	}
	res, err := s.proposeCommand(ctx, &pb.Command{Op: &pb.Command_CreateReservation{CreateReservation: &pb.CreateReservation{Reservation: r}}})
	if err != nil {
		return nil, err
	}
	s.log.Info("reservation created", "name", r.Name, "user", r.User)
	return &pb.CreateReservationResponse{Index: res.Index}, nil
}

// PlanReservation returns the running jobs that would overlap a reservation and that the caller may see.
func (s *clusterService) PlanReservation(ctx context.Context, req *pb.PlanReservationRequest) (*pb.PlanReservationResponse, error) {
	if err := jobspec.ValidateReservation(req.GetReservation()); err != nil {
		return nil, err
	}
	st, err := s.b.ConsistentState(ctx)
	if err != nil {
		return nil, err
	}
	r := proto.CloneOf(req.Reservation)
	if err := resolveReservationNodes(st, r); err != nil {
		return nil, err
	}
	plan, err := s.b.DryRunReservation(ctx, r)
	if err != nil {
		return nil, err
	}
	isVisible := auth.JobVisibilityFilter(ctx)
	isHidden := func(id string) bool {
		job := st.Job(id)
		return job == nil || !isVisible(job)
	}
	plan.StoppedJobIds = slices.DeleteFunc(plan.StoppedJobIds, isHidden)
	plan.StayingJobIds = slices.DeleteFunc(plan.StayingJobIds, isHidden)
	return plan, nil
}

// resolveReservationNodes replaces the node names in r with IDs. It returns an error if r requests
// more nodes or GPUs than the cluster has.
func resolveReservationNodes(st *state.State, r *pb.Reservation) error {
	for i, name := range r.NodeIds {
		node, err := findNode(st, name)
		if err != nil {
			return fault.From(err).At(fmt.Sprintf("node[%d]", i), 0)
		}
		r.NodeIds[i] = node.Id
	}
	slices.Sort(r.NodeIds)
	r.NodeIds = slices.Compact(r.NodeIds)
	nodes, gpus := int32(0), int32(0)
	for n := range st.Nodes() {
		nodes++
		for _, d := range n.Devices {
			if d.Health != pb.DeviceHealth_DEVICE_HEALTH_GONE {
				gpus++
			}
		}
	}
	switch {
	case r.Nodes > nodes:
		return fault.New(pb.ErrorKind_ERROR_KIND_NO_CAPACITY, "the reservation requests %d nodes, but the cluster has %d", r.Nodes, nodes).At("nodes", 0)
	case r.Gpus > gpus:
		return fault.New(pb.ErrorKind_ERROR_KIND_NO_CAPACITY, "the reservation requests %d GPUs, but the cluster has %d", r.Gpus, gpus).At("gpus", 0)
	}
	return nil
}

// RemoveReservation removes a reservation and releases the reserved capacity.
func (s *clusterService) RemoveReservation(ctx context.Context, req *pb.RemoveReservationRequest) (*pb.RemoveReservationResponse, error) {
	if err := checkFieldLength("name", req.GetName(), maxNameLen); err != nil {
		return nil, err
	}
	st, err := s.b.ConsistentState(ctx)
	if err != nil {
		return nil, err
	}
	if st.Reservation(req.GetName()) == nil {
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_NOT_FOUND, "there is no reservation %q", req.GetName()).Hint("to list the reservations, run: llmos reserve ls").At("name", 0)
	}
	_, err = s.proposeCommand(ctx, &pb.Command{Op: &pb.Command_RemoveReservation{RemoveReservation: &pb.RemoveReservation{Name: req.GetName(), User: callerUserID(ctx)}}})
	if err != nil {
		return nil, err
	}
	s.log.Info("reservation removed", "name", req.GetName(), "user", callerUserID(ctx))
	return &pb.RemoveReservationResponse{}, nil
}

// ListReservations returns all reservations, sorted by start time.
func (s *clusterService) ListReservations(ctx context.Context, _ *pb.ListReservationsRequest) (*pb.ListReservationsResponse, error) {
	st, err := s.b.ConsistentState(ctx)
	if err != nil {
		return nil, err
	}
	all := slices.Collect(st.Reservations())
	slices.SortStableFunc(all, func(a, b *pb.Reservation) int {
		return cmp.Or(cmp.Compare(a.StartMs, b.StartMs), strings.Compare(a.Name, b.Name))
	})
	return &pb.ListReservationsResponse{Reservations: all}, nil
}

package api

import (
	"context"
	"fmt"

	"llmos/fsm/state"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/server/serviceupdate"
)

// This file rejects a service update that would lose ready replicas, before anything changes.

func allowsFewerReplicas(req *pb.SubmitJobRequest) bool {
	return req.AllowFewerReplicas || req.StopFirst
}

// checkUpdateCapacity returns an error if an update would leave a service with fewer ready
// replicas. It returns a warning instead if the caller has accepted that loss, or if the update
// cannot begin without downtime. submit is the command for req.
func (s *clusterService) checkUpdateCapacity(ctx context.Context, st *state.State, req *pb.SubmitJobRequest, submit *pb.SubmitJob) (warnings []string, err error) {
	spec := submit.Spec
	service := serviceToUpdate(st, spec, submit.Update)
	if service == nil || isRepeatedRequest(st, submit.User, submit.RequestId) {
		return nil, nil
	}
	var keptRevision uint64
	if rollbackCommand(st, spec, submit.User) != nil {
		keptRevision = service.Serving.PreviousRevision
	} else if !serviceupdate.ReplacesReplicas(st, service.Spec, spec) {
		return nil, nil
	}
	shortfall, err := s.b.ForecastUpdate(ctx, service.Id, spec, keptRevision)
	if err != nil || shortfall == nil || shortfall.Ready == 0 { // see reportBlockedUpdate
		return nil, err
	}
	text := fmt.Sprintf("the update would leave %s with %s", service.Id, shortfall)
	if allowsFewerReplicas(req) {
		return []string{text}, nil
	}
	plan, err := s.b.DryRunJob(ctx, replicaAsBatchSpec(spec), service.User, service.Id)
	if err != nil || plan.RequiresDowntime {
		return []string{text}, err
	}
	return nil, fault.New(pb.ErrorKind_ERROR_KIND_CONFLICT, "%s", text).
		Hint("no changes were made; free more capacity, lower the replica count, or set allow_fewer_replicas").
		At(serviceupdate.AllowFewerField, 0)
}

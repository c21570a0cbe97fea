package api

import (
	"context"
	"slices"

	"llmos/fsm/access"
	"llmos/fsm/state"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/server/auth"
	"llmos/server/jobspec"
	"llmos/server/pools"
	"llmos/server/schedulerinput"
)

// SetPool creates or replaces a node pool.
func (s *clusterService) SetPool(ctx context.Context, req *pb.SetPoolRequest) (*pb.SetPoolResponse, error) {
	spec := req.GetPool()
	if err := jobspec.ValidatePool(spec); err != nil {
		return nil, err
	}
	if err := s.b.CheckPoolCommand(spec.CreateCommand[0]); err != nil {
		return nil, fault.From(err).At("create_command", 0)
	}
	if err := s.b.CheckPoolCommand(spec.DeleteCommand[0]); err != nil {
		return nil, fault.From(err).At("delete_command", 0)
	}
	res, err := s.proposeCommand(ctx, &pb.Command{Op: &pb.Command_ChangePool{ChangePool: &pb.ChangePool{Change: &pb.ChangePool_Set{Set: spec}}}})
	if err != nil {
		return nil, err
	}
	s.log.Info("pool set", "name", spec.Name, "user", callerUserID(ctx))
	return &pb.SetPoolResponse{Index: res.Index}, nil
}

// RemovePool starts the removal of a node pool.
func (s *clusterService) RemovePool(ctx context.Context, req *pb.RemovePoolRequest) (*pb.RemovePoolResponse, error) {
	if err := checkFieldLength("name", req.GetName(), maxNameLen); err != nil {
		return nil, err
	}
	change := &pb.ChangePool{Name: req.GetName(), Change: &pb.ChangePool_Remove{Remove: true}}
	if _, err := s.proposeCommand(ctx, &pb.Command{Op: &pb.Command_ChangePool{ChangePool: change}}); err != nil {
		return nil, err
	}
	s.log.Info("pool removed", "name", req.GetName(), "user", callerUserID(ctx))
	return &pb.RemovePoolResponse{Hosts: int32(len(slices.Collect(s.b.LocalState().PoolHosts(req.GetName()))))}, nil
}

// ListPools returns the node pools by name.
func (s *clusterService) ListPools(ctx context.Context, _ *pb.ListPoolsRequest) (*pb.ListPoolsResponse, error) {
	st, err := s.b.ConsistentState(ctx)
	if err != nil {
		return nil, err
	}
	views := s.poolViews(ctx, st)
	for _, v := range views {
		if !v.Removing {
			v.NextNode = schedulerinput.PoolNode(st, st.Pool(v.Spec.Name))
		}
	}
	return &pb.ListPoolsResponse{Pools: views}, nil
}

// poolViews returns the pools. Only an administrator sees the arguments of the commands.
func (s *clusterService) poolViews(ctx context.Context, st *state.State) (views []*pb.PoolView) {
	for p := range st.Pools() {
		v := pools.View(st, p, s.b.Servers(), s.nowMS(st))
		if !auth.FromContext(ctx).IsAllowed(access.Administer, access.RootQueue, "") {
			v.Spec.CreateCommand, v.Spec.DeleteCommand = nil, nil
		}
		views = append(views, v)
	}
	return views
}
